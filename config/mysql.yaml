# yaml-language-server: $schema=./fencegate.schema.json
# fencegate in front of MySQL or MariaDB. When a newer holder logs in, older holders can't run any statement, not even
# COMMIT. docs/protocols.md explains how.
#
# This command says what the rules do with a login:
#   fencegate explain -c config/mysql.yaml --token 34 database=shop user=app
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: mysql
    protocol: mysql
    bind: "127.0.0.1:3307"
    #tls: { cert_file: /etc/fencegate/cert.pem, key_file: /etc/fencegate/key.pem }   # clients must then use TLS
    upstream:
      url: "${MYSQL_URL:-tcp://127.0.0.1:3306}"
      # How long a statement may still take effect after its connection was lost. Set more than your longest statement.
      settle_after: 30s
      #tls: { ca_file: /etc/fencegate/server-ca.pem }
      # A user that may stop the statements of all holders. You need it if the holders log in as different users.
      #username: gate
      #password_file: /run/secrets/mysql
    # The first rule that matches a login takes the session. A session that no rule takes is refused.
    # The login decides the resource, so give each user the rights for one database only.
    rules:
      # For a client that can't set connection attributes: `mysql -u legacy+34 shop`. The server sees `legacy`.
      - name: by-user
        match: { database: shop, user: legacy }
        resource: "mysql/{database}"
        token: { user: true, pattern: '\+(\d+)$', strip: true }

      # `fencegate hold` sends this attribute. In JDBC, it is connectionAttributes=fencing_token:34.
      - name: by-attribute
        match: { database: shop }
        resource: "mysql/{database}"
        token: { connection_attribute: fencing_token }
