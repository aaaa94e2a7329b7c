# yaml-language-server: $schema=./fencegate.schema.json
# This file has every key. `fencegate schema --as example` prints it. A key behind a # shows its default, or an example.
# `fencegate check -c FILE` lists all mistakes. `fencegate explain -c FILE PUT /orders/1` says what happens to such a request.

# The version of the configuration format. You can leave it out, and 1 and 2 mean the same.
#version: 2

# Where fencegate keeps its marks. A mark is the highest token that was seen for a resource.
#store:

  # file keeps the marks in a folder on this machine. etcd is for several gates that share the marks. memory loses the
  # marks when fencegate stops.
  #kind: file

  # The folder for `kind: file`. A relative path begins at the folder in which you start fencegate, and ~/ at the home
  # folder.
  #path: ./fencegate-data

  # With this key, fencegate serves only from marks that have this id. So it doesn't begin anew after its folder was
  # lost, or with a wrong prefix. `fencegate store identify` gives existing marks an id.
  #id: marks-5f0c2a9e41d7b386

  # The URLs of the etcd members. Use http:// for all of them, or https:// for all of them.
  #endpoints: ["http://127.0.0.1:2379"]

  # All keys in etcd begin with this prefix. Gates in front of the same store need the same prefix. Each store needs its
  # own.
  #prefix: /fencegate/default/

  # With one, a single gate serves and the others stand by. With all, every gate serves.
  #active: one

  # How long a gate goes on without an answer from etcd, in whole seconds. After its failure, new lock holders may wait
  # for owner_ttl and settle_after. With active: one, nobody writes for owner_ttl before that.
  #owner_ttl: 30s

  # The user name for etcd.
  #username: gate

  # The password for etcd. A password_file is safer.
  #password: "${ETCD_PASSWORD}"

  # A file with the password for etcd. fencegate reads it again at each login.
  #password_file: /run/secrets/etcd

  # TLS between fencegate and etcd.
  #tls: { ca_file: /etc/fencegate/store-ca.pem, cert_file: /etc/fencegate/gate.pem, key_file: /etc/fencegate/gate.key, server_name: store.internal }

# The address for operators: health, readiness, metrics and the fences.
#admin:

  # The IP address and port to listen on. It must be a loopback address or localhost, unless you set token_file, or
  # client_ca_file under tls. :PORT is all IPv4 addresses.
  #bind: "127.0.0.1:9901"

  # A file with a secret token. If set, clients must send it as `Authorization: Bearer TOKEN`. Only health and readiness
  # checks work without it.
  #token_file: /etc/fencegate/admin-token

  # With true, only a reload and a change of marks need the token. This needs a loopback address.
  #open_reads: false

  # TLS between fencegate and the clients of the admin address.
  #tls: { cert_file: /etc/fencegate/cert.pem, key_file: /etc/fencegate/key.pem, client_ca_file: /etc/fencegate/clients.pem }

# What the log looks like, and where it goes.
#log:

  # text is for people. json writes one JSON object per line.
  #format: text

  # The lowest level that is written: with warn, the log has warnings and errors.
  #level: info

  # At most this many new holders a second get a line of their own. The log gives the number of the others, and
  # `fencegate fences history` shows a gap there.
  #max_raises_per_second: 1000

  # The log file. fencegate opens it again on SIGUSR1, and after the file was moved away. If left out, the log goes to
  # standard error.
  #file: /var/log/fencegate.log

# If true, fencegate reads the configuration again as soon as the file changes. On SIGHUP, and when you run `fencegate
# reload`, it always does so.
#reload_on_change: false

# After SIGTERM, fencegate takes new connections for this long, so that a load balancer can notice the stop. 5s is right
# for most load balancers. After that it goes on serving while long writes or lost answers delay the stop, unless this
# is 0s and the marks are not in etcd.
#drain_delay: 1s

# After drain_delay, a stop waits for writes that are in flight or in doubt, but no longer than this. If some are left
# then, the next start treats the stop as a crash. It also waits for transactions and the sessions of holders, so set
# this above your longest job. If left out, it is the largest settle_after plus 15s. Give systemd (TimeoutStopSec) or
# Kubernetes (terminationGracePeriodSeconds) more time than drain_delay and shutdown_timeout together.
#shutdown_timeout: 75s

# The memory for long Redis pipelines, large commands and large transactions, for all connections together. Many
# libraries send a whole pipeline before they read a reply, and fencegate keeps the commands that it can't send yet.
# Past this limit, the connection that holds most of this memory gets errors for these commands, and ends. Large
# commands wait for their turn instead. From 1MiB to 1024GiB.
#max_pipeline_bytes: 512MiB

# The memory for the HTTP bodies that rules read, for all requests together. A body counts until its request is
# answered. Past this limit, the oldest unfinished body gets overloaded. From 1MiB to 1024GiB.
#max_buffered_body_bytes: 256MiB

# Which lock guards which resource. A token that names its lock only counts for that lock's resources. With a url,
# fencegate also watches and asks the lock service.
#locks: 

listeners:
    # The name of the listener in metrics and logs.
  - name: objects

    # The IP address and port to listen on. localhost:PORT is 127.0.0.1, and :PORT is all IPv4 addresses.
    bind: "127.0.0.1:8080"

    # Clients speak HTTP/1.1 or HTTP/2.
    #protocol: http

    # With observe, the listener forwards the requests that enforce would refuse, and `fencegate traffic` shows them.
    # All its rules observe then. Logins, read_only, the listener's allow and destinations still apply.
    #mode: enforce

    # The hosts that may connect. fencegate refuses all others when they connect. If left out, all hosts.
    #allow: { cidr: [10.0.0.0/8] }

    # Which steps `fencegate lock-down` prints: account closes the store to the job's account, and network to all hosts
    # but the gate's. If left out, that command chooses by the store. The gate itself doesn't use this key.
    #lock_down: network

    # The logins that fencegate takes. It checks the login of each request before it looks at a token, and reads the
    # files again when they change. If left out, it checks no login.
    #clients: [{ name: job, basic: { username: job, password_file: /run/secrets/job } }]

    # The networks or IP addresses of your load balancers. fencegate believes their X-Forwarded-For: the client is the
    # last address outside this list. The listener's allow still checks the peer, and each other allow checks the
    # client.
    #trusted_proxies: [10.0.0.2, 10.0.0.3]

    # Whether each connection from trusted_proxies begins with a PROXY header, version 1 or 2. Other hosts connect
    # without one. If left out, false.
    #accept_proxy: true

    # TLS between the clients and fencegate. When the files change, new connections use the new ones.
    #tls: { cert_file: /etc/fencegate/cert.pem, key_file: /etc/fencegate/key.pem, client_ca_file: /etc/fencegate/clients.pem }

    # The store that the requests go to.
    upstream:

      # The store's address: http://HOST:PORT, https://HOST:PORT or unix:/PATH.
      url: "http://127.0.0.1:9000"

      # How long the store may take for the head of its answer after it has got the whole request, and how long it may
      # pause afterwards.
      #response_timeout: 1h

      # How long a write may still take effect after its answer was lost. This must be at least the longest time that
      # the store works on one request. If it is too short, an older write can take effect after a newer one. If left
      # out, response_timeout. If both are left out, 60s.
      #settle_after: 60s

      # last_byte is for a store that drops a write if its body doesn't come whole. first_byte is for a store that
      # writes while the body comes. fencegate never cuts such a write once it has begun.
      #commit_point: last_byte

      # Statuses that a proxy in front of the store sends by itself. After such an answer, the write may still take
      # effect.
      #in_doubt_statuses: [502, 504]

      # The Host field that the store gets, for a server with several sites. fencegate also translates the URLs in
      # fields such as Destination and Location. If left out, the store gets the client's Host field. With s3, a
      # signature covers that field, so fencegate refuses a request that has another one.
      #host: files.example.com

      # With this key, fencegate logs in to the store itself, and drops the credentials that clients send. fencegate
      # reads the files again when they change.
      #credentials: { basic: { username: gate, password_file: /run/secrets/store } }

      # With s3: the file with a random secret. fencegate sends it as the field Referer of each write that a rule
      # admits, so that the store's policy can deny all other writes. `fencegate lock-down` prints that policy.
      #referer_file: /run/secrets/referer

      # How long it may take to connect to the store, including the TLS handshake.
      #connect_timeout: 2s

      # How many connections to the store may be open at the same time.
      #max_connections: 1024

      # TLS between fencegate and the store. It is on if the URL asks for it, or if this key is there; `tls: {}` is
      # enough. HTTP needs https://.
      #tls: { ca_file: /etc/fencegate/store-ca.pem, cert_file: /etc/fencegate/gate.pem, key_file: /etc/fencegate/gate.key, server_name: store.internal }

    # The store is an S3 store. Rules then see each request as the objects that it touches, as /BUCKET/KEY. With this
    # key, errors is s3 and paths is lenient, unless you set them.
    #s3: { domains: [s3.example.com] }

    # The format of fencegate's own error answers: problem is JSON (RFC 9457), and s3 is the XML that S3 clients expect.
    #errors: problem

    # strict refuses paths with empty segments (//) or %2F. lenient accepts them in parts of the path that no resource
    # is named after. If no rule has a path or a host, and the listener has neither s3 nor upstream.credentials, lenient
    # accepts every path.
    #paths: strict

    # keep is for a store that takes %2F for a character of its segment, as in a package's name. Resources keep it as
    # %2F. With refuse, the key paths decides.
    #encoded_slashes: refuse

    # allow takes a request that asks the store for another method, in a header field such as X-HTTP-Method-Override or
    # in _method. It is fenced under both methods.
    #method_override: refuse

    # The methods that only read. Every other method is a write. A rule can have its own list.
    #safe_methods: [GET, HEAD, OPTIONS, PROPFIND, REPORT, SEARCH]

    # pass lets clients switch to another protocol, such as WebSocket. fencegate can't fence anything on such a
    # connection.
    #upgrades: refuse

    # pass lets the store redirect a write of an enforcing rule to another address than fencegate's. fencegate can't
    # fence the write there.
    #redirects: refuse

    # Whether fencegate adds X-Forwarded-For, X-Forwarded-Proto and Via to requests.
    #forwarded: true

    # Limits for clients.
    #limits: { header_timeout: 10s, max_header_bytes: 64KiB, max_body_bytes: 1MiB, idle_timeout: 60s, max_waiting: 1024 }

    # What happens to requests that no rule matches.
    #unmatched: { reads: pass, writes: deny }

    # The rules. The first rule that matches a request counts.
    rules: [{ name: orders, match: { path: "/orders/{id:int}" }, resource: "orders/{id}", token: { header: Fencing-Token } }]
