#!/bin/bash
# Writes the files that table.txt names into the current folder, as people make them with OpenSSL.
# With the argument `short`, it stops after those of the rows with a `*`.
set -euo pipefail

cat >ca.cnf <<END
[ca]
default_ca = own
[own]
database = index
new_certs_dir = .
rand_serial = yes
unique_subject = no
default_md = sha256
default_days = 30
policy = any
[any]
commonName = supplied
organizationName = optional
END
touch index

# issue NAME ISSUER COMMON_NAME EXTENSIONS [OPTION...]: without extensions, the certificate is of version 1.
issue() {
    local name=$1 issuer=$2 subject=/CN=$3/O=system:masters extensions=$4 signer=(-cert "$2.pem")
    shift 4
    [ -e "$name.key" ] || openssl ecparam -genkey -name prime256v1 -out "$name.key"
    [ "$name" != "$issuer" ] || signer=(-selfsign)
    if [ -n "$extensions" ]; then
        tr ' ' '\n' <<<"$extensions" >more.cnf
        signer+=(-extfile more.cnf)
    fi
    openssl req -new -key "$name.key" -subj "$subject" -out request
    openssl ca -batch -config ca.cnf -in request -keyfile "$issuer.key" "${signer[@]}" -out "$name.pem" "$@"
}

# below NAME ISSUER EXTENSIONS: a server's certificate, followed by its issuer's.
below() {
    issue "$1" "$2" localhost "$3"
    cat "$2.pem" >>"$1.pem"
}

names=subjectAltName=DNS:localhost,IP:127.0.0.1
authority=basicConstraints=critical,CA:TRUE
client=extendedKeyUsage=clientAuth
past=(-startdate 20200101000000Z -enddate 20210101000000Z)

issue ca ca ca $authority
issue twin twin ca $authority
issue server ca localhost $names
issue client ca me $client
issue v1 ca localhost ''
issue v1-expired ca localhost '' "${past[@]}"
issue v1-misnamed ca elsewhere ''
issue self self localhost "$authority $names"
issue leaf ca leaf basicConstraints=CA:FALSE
below v1-by-leaf leaf ''
cp client.pem locked.pem
openssl pkey -in client.key -aes128 -passout pass:secret -out locked.key
[ "${1:-}" != short ] || exit 0

issue other other other $authority
issue stranger other me $client
issue expired ca localhost $names "${past[@]}"
issue early ca localhost $names -startdate 20900101000000Z -enddate 20910101000000Z
issue misnamed ca localhost subjectAltName=DNS:elsewhere
issue cn-only ca localhost basicConstraints=CA:FALSE
issue cn-and-ip ca localhost subjectAltName=IP:127.0.0.1
issue marked ca localhost "$authority $names"
issue for-clients ca localhost "$names $client"
issue for-signing ca localhost "$names keyUsage=cRLSign"
issue critical ca localhost "$authority $names 1.2.3.4=critical,ASN1:NULL"
issue sha1 ca localhost $names -md sha1
issue self-cn self-cn localhost $authority
issue self-expired self-expired localhost "$authority $names" "${past[@]}"
issue self-misnamed self-misnamed localhost "$authority subjectAltName=DNS:elsewhere"
issue self-client self-client localhost "$authority $names $client"

issue ca-v1 ca-v1 old ''
below by-v1 ca-v1 $names
issue ca-expired ca-expired gone $authority "${past[@]}"
below by-expired ca-expired $names
issue no-ca no-ca none basicConstraints=CA:FALSE
below by-no-ca no-ca $names
issue middle ca middle $authority
below chained middle $names
below v1-chained middle ''
below v1-by-v1 v1-misnamed ''
issue mute ca mute "$authority keyUsage=digitalSignature"
below by-mute mute $names
issue ca-flat ca-flat flat $authority,pathlen:0
issue too-deep ca-flat deep $authority
below by-too-deep too-deep $names
issue ca-limited ca-limited limited "$authority nameConstraints=permitted;DNS:example.test"
below outside ca-limited $names
below marked-outside ca-limited "$authority $names"

openssl genrsa -traditional -out pkcs1.key 2048
openssl genrsa -out rsa1024.key 1024
openssl genpkey -algorithm ed25519 -out ed25519.key
openssl ecparam -genkey -name secp384r1 | openssl pkey -out p384.key
openssl ecparam -genkey -name secp521r1 -out p521.key
openssl pkey -in pkcs1.key | sed 's/PRIVATE/RSA PRIVATE/' >mislabelled.key
for name in pkcs1 rsa1024 ed25519 p384 p521 mislabelled; do issue $name ca localhost $names; done
cp pkcs1.key ca-rsa.key
issue ca-rsa ca-rsa rsa $authority
below v1-by-rsa ca-rsa ''

cp client.pem mismatch.pem
cp server.key mismatch.key
cat client.key client.pem | tee joined.key >joined.pem
for file in ca.pem client.pem client.key; do
    sed 's/$/ \t\r/' $file >"crlf-$file"
    { printf '\xef\xbb\xbf' && sed -n '/BEGIN/,$p' $file; } >"bom-$file"
done
{ head -n -3 other.pem && cat ca.pem; } >damaged.pem
cat twin.pem ca-expired.pem ca.pem >bundle.pem
sed 's/^/# /' ca.pem | cat - other.pem >commented.pem
chmod 600 ./*.key
