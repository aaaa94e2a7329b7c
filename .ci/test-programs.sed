# Prints the path of each test program in cargo's JSON messages. The machine may have no jq.
/"profile":{[^}]*"test":true/s/.*"executable":"\([^"]*\)".*/\1/p
