# shellcheck shell=sh
set -euf

OF_ADMIN=${REDISCLI_AUTH:-}

# Leaves the user only a password that the gate alone knows. A second run keeps that password.
close() {
    if [ "$OF_GATE" != "$OF_JOB" ] && printf '%s\n' "$OF_GATE" | grep -qxE "$FORM_TO_KEEP"; then
        NEW=$OF_GATE
    else
        NEW=fencegate-$(od -An -N20 -tx1 /dev/urandom | tr -d ' \n')
    fi
    change_password
    echo "Only the gate has the password of $NAME. Open connections stay logged in until CLIENT KILL USER $NAME."
    for SERVER in ${SERVERS:?}; do
        send default "" "" ECHO | grep -q NOAUTH ||
            echo "Warning: $SERVER takes clients without a password. If its user default may write, give that user a password." >&2
    done
}

# Gives the user the job's password again.
open() {
    NEW=$OF_JOB
    change_password
    echo "Redis takes the job's password again."
}

# The user has both passwords until the gate, the replicas and the Sentinels use the new one. So the job works after each command.
change_password() {
    # First see that each server allows the change, and can save it.
    for SERVER in $SERVERS; do
        # ACL SETUSER would create a user that is gone.
        ask "$NAME" ACL GETUSER
        printf '%s\n' "$SAID" | grep -v '^AUTH failed' | grep -q . || stop "$SERVER has no user $NAME"
        must "$NAME" ACL SETUSER
        save
    done
    for SERVER in $SERVERS; do
        must ">$NEW" ACL SETUSER "$NAME"
        save
    done
    if [ "$NAME" = default ]; then
        tell_peers
    fi
    printf '%s\n' "$NEW" >"$FILE_OF_GATE"
    # The gate reads its file within three seconds.
    sleep 3
    for SERVER in $SERVERS; do
        must ">$NEW" ACL SETUSER "$NAME" resetpass
        save
    done
}

# Replicas and Sentinels usually log in as the user default.
tell_peers() {
    case $SERVERS in *" "*) ;; *) return ;; esac
    for SERVER in $SERVERS; do
        must "$NEW" CONFIG SET masterauth
        must REWRITE CONFIG
    done
    for SERVER in $SENTINELS; do
        SAID=$(send "$SENTINEL_USER" "$OF_SENTINELS" "$NEW" SENTINEL SET "$SERVICE" auth-pass)
        has_ok || stop "the Sentinel $SERVER refuses the new password. Put its own into REDISCLI_AUTH"
    done
}

save() {
    ask aclfile CONFIG GET
    if printf '%s\n' "$SAID" | grep -A 1 -x aclfile | tail -n +2 | grep -q .; then
        must SAVE ACL
    else
        must REWRITE CONFIG
    fi
}

must() {
    ask "$@"
    has_ok || stop "$2 ${3:-$1} has failed at $SERVER: ${SAID%%,*}.
If that server runs, put an administrator's password into REDISCLI_AUTH, and its user into ADMIN. For a hosted server, see docs/hosted-stores.md"
}

# ask LAST_WORD WORD...
# Sends a command as the administrator. If that is the job's user, it may have any of the known passwords at this moment.
ask() {
    SAID=$(send "${ADMIN:-default}" "$OF_ADMIN" "$@")
    for PASSWORD in "$OF_GATE" "$NEW" "$OF_JOB"; do
        case ${ADMIN:-default},$SAID in
            "$NAME",*NOAUTH* | "$NAME",*WRONGPASS*) SAID=$(send "$NAME" "$PASSWORD" "$@") ;;
        esac
    done
}

# send USER PASSWORD LAST_WORD WORD...
# The last word may be a password, so it stays out of the arguments, which other users can see.
send() (
    LOGIN=$1
    REDISCLI_AUTH=$2
    LAST=$3
    shift 3
    export REDISCLI_AUTH
    [ "$REDISCLI_AUTH" ] || unset REDISCLI_AUTH
    printf %s "$LAST" | redis-cli --user "$LOGIN" -u "$SCHEME://$SERVER" ${CA_FILE:+--cacert "$CA_FILE"} -x "$@" 2>&1 || true
)

has_ok() {
    printf '%s\n' "$SAID" | grep -qx OK
}

# The gate reads no line end and no byte order mark as a part of a password.
password_in() {
    sed "1s/^$(printf '\357\273\277')//; s/^[[:space:]]*//; s/[[:space:]]*\$//" "$1"
}

stop() {
    echo "The script has stopped, and you can run it again: $1" >&2
    exit 1
}

command -v redis-cli >/dev/null || stop "it needs redis-cli"
[ -w "$FILE_OF_GATE" ] || stop "run this as the owner of the gate's files"
# Two runs at once could leave one password at the store, and another one in the file.
exec 9<"$FILE_OF_GATE"
! command -v flock >/dev/null || flock -n 9 || stop "another run has not ended yet"
OF_GATE=$(password_in "$FILE_OF_GATE")
OF_JOB=$(password_in "$FILE_OF_JOB")
OF_SENTINELS=$OF_ADMIN
[ -z "$FILE_OF_SENTINELS" ] || OF_SENTINELS=$(password_in "$FILE_OF_SENTINELS")
steps
