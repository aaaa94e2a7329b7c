# yaml-language-server: $schema=./fencegate.schema.json
# fencegate in front of a Redis server whose clients use Redisson. Each order is one resource: the objects named orders:7
# and orders:7:ANYTHING, with their helper keys. For other objects, copy the first five rules and replace "orders".
#
# Give Redisson the URL from `fencegate hold --via`, or call setClientName("fencing-token=34").
# - Take the lock that gives the token at the server itself. A client has no token before that.
# - Redisson reads some objects with scripts, such as RMapCache. Scripts count as writes, so these readers need the token.
# - A name with a hash tag must have the order in it: {orders:7}:items, not orders:{7}.
# - Executors, remote services and live objects have other keys, which these rules refuse.
#
# redis.yaml explains the other settings.

store: { kind: file, path: ./fencegate-data }

listeners:
  - name: objects
    bind: "127.0.0.1:6380"
    protocol: redis
    upstream:
      url: "tcp://127.0.0.1:6379"
      response_timeout: 10s
      settle_after: 10s

    # This also refuses FLUSHALL, and scripts that declare no key.
    unmatched: { reads: pass, writes: deny }

    # A helper key has its object's name in braces. In a pattern, {{ and }} stand for these braces.
    # Keep the order: the rule for {orders:7} would read {orders:7:items} as the order "7:items".
    rules:
      # {orders:7:items}:redisson_options
      - name: part-with-suffix
        match: { keys: "{{orders:{id}:{_part}}}*" }
        resource: "orders/{id}"
        token: { connection: true }

      # {orders:7}:redisson_options
      - name: order-with-suffix
        match: { keys: "{{orders:{id}}}*" }
        resource: "orders/{id}"
        token: { connection: true }

      # redisson__timeout__set:{orders:7:items}
      - name: part-with-prefix
        match: { keys: "{_prefix}{{orders:{id}:{_part}}}*" }
        resource: "orders/{id}"
        token: { connection: true }

      # redisson__timeout__set:{orders:7}
      - name: order-with-prefix
        match: { keys: "{_prefix}{{orders:{id}}}*" }
        resource: "orders/{id}"
        token: { connection: true }

      # orders:7 and orders:7:items
      - name: orders
        match: { keys: "orders:{id}*" }
        resource: "orders/{id}"
        token: { connection: true }

      # When it connects, Redisson reads the keys test1 and test2 with a script, to find out whether the server is a cluster.
      - { name: probe-1, match: { keys: test1, commands: [EVAL] }, action: pass }
      - { name: probe-2, match: { keys: test2, commands: [EVAL] }, action: pass }
