# shellcheck shell=sh
set -euf

# An alias for another MinIO would change that one, and leave this one open. It may have another name for the same server.
check_alias() {
    ENTRY=$(mc alias list "$ALIAS" --json) || stop "mc has no alias $ALIAS. Run: mc alias set $ALIAS $URL"
    AT=$(values URL "$ENTRY")
    [ "${AT%/}" != "$URL" ] || return 0
    INFO=$(mc admin info "$ALIAS" --json) || true
    ID=$(values deploymentID "$INFO")
    LOGIN=$(values accessKey "$ENTRY"):$(values secretKey "$ENTRY")
    INFO=$(MC_HOST_fencegate="${URL%%://*}://$LOGIN@${URL#*://}" mc admin info fencegate --json) || true
    if [ -z "$ID" ] || [ "$(values deploymentID "$INFO")" != "$ID" ]; then
        stop "the alias $ALIAS is for $AT, which may be another server. Run: mc alias set $ALIAS $URL"
    fi
}

# deny POLICY SECRET_FILE ACCESS_KEY... < text of the policy
# Gives the policy to the users of these keys, and then takes it from all others.
deny() {
    POLICY=$1
    SECRET=$(tr -cd A-Za-z0-9 <"$2") || stop "run this as the owner of the gate's files"
    TEXT=$(cat)
    shift 2
    WANTED=$(for KEY; do user_of "$KEY"; done)
    printf '%s%s%s\n' "${TEXT%%@SECRET@*}" "$SECRET" "${TEXT#*@SECRET@}" | admin policy create "$POLICY" /dev/stdin
    HOLDERS=$(users_with "$POLICY")
    for NAME in $WANTED; do
        has "$HOLDERS" "$NAME" || admin policy attach "$POLICY" --user "$NAME"
        echo "$POLICY denies the direct writes of $NAME"
    done
    for NAME in $HOLDERS; do
        has "$WANTED" "$NAME" && continue
        admin policy detach "$POLICY" --user "$NAME"
        echo "$NAME can write directly again. If the job has left that user: mc admin user remove $ALIAS $NAME"
    done
}

# find_earlier KIND ACCESS_KEY PLACE...
# Finds the denials of an earlier set-up for these places and the key's user. They would stop this gate too.
# KIND is `all`, or `unconditional` for those that make no exception for a secret. It stops at any other denial for these places.
find_earlier() {
    KIND=$1
    EARLIER=
    # On the way back, the user may be gone.
    [ "$KIND" = all ] || (user_of "$2") >/dev/null 2>&1 || return 0
    NAME=$(user_of "$2")
    shift 2
    OWN=$(printf '%s\n' "$@")
    INFO=$(ask user info "$NAME")
    for POLICY in $(values policyName "$INFO" | tr , '\n' | grep -E '^fencegate-[0-9a-f]{8}-'); do
        case $POLICY in "$PREFIX"*) continue ;; esac
        TEXT=$(ask policy info "$POLICY")
        PLACES=$(values Resource "$TEXT" | grep /) || continue
        [ "$(printf '%s\n' "$PLACES" | overlapping "$@")" ] || continue
        CURE="If nothing needs it any more: mc admin policy detach $ALIAS $POLICY --user $NAME"
        case $KIND,$TEXT in unconditional,*aws:Referer*)
            stop "$POLICY of another set-up, or of an earlier secret, still closes these places. $CURE" ;;
        esac
        if printf '%s\n' "$PLACES" | grep -qvFx -- "$OWN"; then
            stop "$POLICY of another set-up closes some of these places, but not the same ones. $CURE"
        fi
        EARLIER="$EARLIER $POLICY"
    done
}

# Takes what find_earlier finds from that user.
remove_earlier() {
    find_earlier "$@"
    for POLICY in $EARLIER; do
        admin policy detach "$POLICY" --user "$NAME"
        HOLDERS=$(users_with "$POLICY")
        [ "$HOLDERS" ] || remove "$POLICY"
    done
}

# overlapping PLACE... < other places
# Prints each other place that lies inside one of these, or has one inside.
# shellcheck disable=SC2254 # A place is a pattern.
overlapping() {
    while read -r OTHER; do
        for PLACE; do
            case $OTHER in "$PLACE" | $PLACE) echo "$OTHER" ;; esac
            case $PLACE in $OTHER) echo "$OTHER" ;; esac
        done
    done
}

# remove_all_but POLICY...
# Removes the other policies of this file.
remove_all_but() {
    ALL=$(ask policy list)
    for POLICY in $(values policy "$ALL" | grep "^$PREFIX"); do
        has "$(printf '%s\n' "$@")" "$POLICY" || remove "$POLICY"
    done
}

remove() {
    HOLDERS=$(users_with "$1")
    for HOLDER in $HOLDERS; do
        admin policy detach "$1" --user "$HOLDER"
    done
    admin policy remove "$1"
    echo "Removed the policy $1"
}

# An access key is the name of a user, or belongs to one.
user_of() {
    if mc admin user info "$ALIAS" "$1" >/dev/null 2>&1; then
        echo "$1"
    elif INFO=$(mc admin user svcacct info "$ALIAS" "$1" --json) && PARENT=$(values parentUser "$INFO") &&
        mc admin user info "$ALIAS" "$PARENT" >/dev/null 2>&1; then
        echo "$PARENT"
    else
        # This stops first if MinIO doesn't answer.
        admin policy list
        stop "MinIO has no user for the key $1. No policy binds root or a service account of root, so give the job a user"
    fi
}

users_with() {
    ENTITIES=$(ask policy entities --policy "$1")
    values users "$ENTITIES"
}

# values KEY JSON
# Prints each text that stands behind this key, alone or in a list.
values() {
    printf '%s\n' "$2" | grep -oE "\"$1\":(\"[^\"]*\"|\[(\"[^\"]*\",?)*\])" | grep -oE '"[^"]*"' | grep -vFx "\"$1\"" |
        sed 's/"//g; s/\\u0026/\&/g; s/\\u003c/</g; s/\\u003e/>/g'
}

# has LINES LINE
has() {
    printf '%s\n' "$1" | grep -qFx -- "$2"
}

admin() {
    ask "$@" >/dev/null
}

# ask NOUN VERB ARGUMENT...
ask() {
    COMMAND="$1 $2"
    shift 2
    # shellcheck disable=SC2086 # The command has two words.
    SAID=$(mc admin $COMMAND "$ALIAS" "$@" --json 2>&1) || stop "mc admin $COMMAND $ALIAS $*: $(values message "$(printf %s "$SAID" | sed 's/\\"//g')" | tr '\n' ' ')
MinIO must run, and the alias $ALIAS needs an administrator's keys. MinIO changes no policy of a disabled user, so enable or remove such a user"
    printf '%s\n' "$SAID"
}

stop() {
    echo "The script has stopped, and you can run it again: $1" >&2
    exit 1
}

command -v mc >/dev/null || stop "it needs mc, the client of MinIO"
check_alias
admin policy list
steps
