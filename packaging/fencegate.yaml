# Change the listener to fit your store. Then: systemctl enable --now fencegate
#
# `fencegate schema --as reference` explains all keys. Examples are in /usr/share/doc/fencegate/config.
store: { kind: file, path: /var/lib/fencegate/marks }
admin: { token_file: /etc/fencegate/admin.token }
log: { file: /var/log/fencegate/fencegate.log }

listeners:
  - name: files
    bind: "127.0.0.1:8080"
    upstream:
      url: "http://127.0.0.1:9000"
    rules:
      - name: share
        match: { path: "/{share}/{*rest}" }
        resource: "share/{share}"
        token: { header: Fencing-Token }
