#!/bin/sh
# Starts examples/embed.rs for `serve -c FILE`, so that the tests can treat it as a gate.
exec "$EMBED" "$3"
