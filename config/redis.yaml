# yaml-language-server: $schema=./fencegate.schema.json
# fencegate in front of a Redis server. Each order is one resource. docs/protocols.md shows how clients send their token.
#
# `fencegate explain` says what the rules do with a command. It asks the server which keys the command uses, but doesn't
# run the command:
#   fencegate explain -c config/redis.yaml --listener cache --token 34 SET orders:1 x

store: { kind: file, path: ./fencegate-data }

listeners:
  - name: cache
    bind: "127.0.0.1:6380"
    protocol: redis
    upstream:
      url: "tcp://127.0.0.1:6379"         # or unix:/run/redis.sock
      # How long the server may take for a reply. Commands that block (BLPOP, WAIT) may take longer.
      response_timeout: 10s
      # How long a write may still take effect after its reply was lost: at least as long as the longest script runs.
      settle_after: 10s
      # fencegate asks the server about its commands. If the server needs a login for this, set a user. It needs no keys
      # and only these permissions: +command +ping +info +client|id +client|kill +client|unblock
      #username: fencegate
      #password_file: /etc/fencegate/redis-password
      #tls: { ca_file: /etc/fencegate/redis-ca.pem }      # TLS to the server. {} trusts this machine's authorities
      # Each client has its own connection to the server.
      max_connections: 1024

    # limits: { idle_timeout: 1h, max_waiting: 1024 }      # without idle_timeout, clients may be silent forever

    # For keys that no rule matches.
    unmatched: { reads: pass, writes: deny }

    # The first rule that matches a key counts for this key. If a command writes a key that no rule matches, the whole
    # command is refused.
    rules:
      # {id} is the text up to the next colon, and * is the rest. So orders:7 and orders:7:items are the same resource.
      - name: orders
        match: { keys: "orders:{id}*" }
        resource: "orders/{id}"
        token: { connection: true }

      # Two resources, each with its own token: the shard and the whole cluster. Each pattern finds its token in the
      # connection's name, such as `shard-7/leader-3`.
      - name: shards
        match: { keys: "shard:{n}:*" }
        fences:
          - { resource: "shard/{n}", token: { connection: true, pattern: 'shard-(\d+)' } }
          - { resource: "cluster", token: { connection: true, pattern: 'leader-(\d+)' } }

      # Every client may send these commands to the cache, with any token or none.
      - name: cache
        match: { keys: "cache:*", commands: [SET, SETEX, MSET, EXPIRE, DEL, UNLINK] }
        action: pass

      # These commands change the keys or the functions of all holders, but name no key. A resource of their own would
      # not protect the orders: its mark doesn't rise when an order gets a new holder. Send them to the server directly.
      - name: whole
        match: { commands: [FLUSHALL, FLUSHDB, SWAPDB, FUNCTION] }
        action: deny

      # A script that declares no key could write any key. Other scripts are fenced by the keys that they declare, so
      # they must declare each key that they write.
      - name: scripts
        match: { undeclared_keys: true }
        action: deny
