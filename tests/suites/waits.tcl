
# The waits that waits.txt adds to the tests of Redis. Each fails its test after about 20 s.

# Waits until the server has blocked this many clients.
proc await_blocked {count} {
    wait_for_blocked_clients_count $count 2000 10
}

# Waits until the client can read a reply, and leaves that reply to the test.
proc await_reply {client} {
    set timer [after 20000 {set ::has_reply 0}]
    fileevent [$client channel] readable {set ::has_reply 1}
    vwait ::has_reply
    fileevent [$client channel] readable {}
    after cancel $timer
    assert {$::has_reply}
}

# Waits until no client is subscribed to the channel.
proc await_no_subscriber {channel} {
    wait_for_condition 2000 10 {
        [lindex [r pubsub numsub $channel] 1] == 0
    } else {
        fail "$channel still has a subscriber"
    }
}
