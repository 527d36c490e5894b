#!/bin/sh
# Gives a running PostgreSQL a role for each method of authentication, and fills a private home directory for them.
set -eu
home=$1 data=$2 programs=$3

mkdir -m 755 "$PGHOST/without-root"
for program in pg_dump pg_dumpall pg_restore; do
    cat >"$PGHOST/without-root/$program" <<END
#!/bin/sh
if id -G | grep -qw 0 || [ "\$(id -u)" = 0 ] || [ -n "\$QUORATE_URL" ]; then exit 1; fi
exec "$programs/$program" "\$@"
END
    chmod 755 "$PGHOST/without-root/$program"
done

umask 077
mkdir "$home"
cd "$home"
for name in ca other; do
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout $name.key -out $name.crt
done
# As in PostgreSQL's manual, these certificates have only a common name.
for name in localhost by_certificate; do
    openssl req -newkey rsa:2048 -nodes -subj /CN=$name -keyout $name.key |
        openssl x509 -req -CA ca.crt -CAkey ca.key -CAcreateserial -out $name.crt
done
openssl pkey -in by_certificate.key -aes256 -passout pass:secret -out encrypted.key
touch index
printf '%s\n' '[ca]' default_ca=ca database=index certificate=ca.crt private_key=ca.key default_md=sha256 >ca.conf
openssl ca -config ca.conf -revoke localhost.crt
openssl ca -config ca.conf -gencrl -crldays 1 -out revoked.crl
printf '%s\n' "localhost:$PGPORT:*:by_scram:a\\:b" >.pgpass
printf '%s\n' '[old]' host=localhost "port=$PGPORT" user=by_certificate sslcert=by_certificate.crt sslkey=encrypted.key \
    sslpassword=secret '[directory]' ldap://localhost/cn=old >.pg_service.conf

cp localhost.crt "$data/server.crt"
cp localhost.key "$data/server.key"
cp ca.crt "$data"
chown --reference="$data" "$data"/*.crt "$data/server.key"
echo "own $(id -un) by_peer" >"$data/pg_ident.conf"
cat >"$data/pg_hba.conf" <<END
local all quorate trust
local all by_peer peer map=own
hostssl all by_scram 127.0.0.1/32 scram-sha-256
hostssl all by_certificate 127.0.0.1/32 cert
hostssl all by_text 127.0.0.1/32 password
hostnossl all by_md5 127.0.0.1/32 md5
END
"$programs/psql" -Xq -v ON_ERROR_STOP=1 postgres quorate <<END
CREATE USER by_peer SUPERUSER;
CREATE USER by_certificate SUPERUSER;
CREATE USER by_scram SUPERUSER PASSWORD 'a:b';
CREATE USER by_text SUPERUSER PASSWORD 'a:b';
SET password_encryption = md5;
CREATE USER by_md5 SUPERUSER PASSWORD 'a:b';
ALTER SYSTEM SET ssl = on;
ALTER SYSTEM SET ssl_ca_file = 'ca.crt';
SELECT pg_reload_conf();
END
