# shellcheck shell=bash
# What docs/operate/restore.md takes for granted: its addresses, the store, and a cluster with an encrypted archive and three clients.

for i in 1 2 3; do ip addr add "10.0.0.$i/32" dev lo; done
export VAULTDB_BALLAST_BYTES=0 VAULTDB_BACKUP_CHANGES_INTERVAL=100ms

# The store is outside this network namespace, so only its Unix socket can be reached.
python3 - "${AWS_ENDPOINT_URL##*:}" "$S3_SOCKET" >relay.log 2>&1 <<'PYTHON' &
import asyncio, sys

async def copy(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()

async def relay(reader, writer):
    from_store, to_store = await asyncio.open_unix_connection(sys.argv[2])
    await asyncio.gather(copy(reader, to_store), copy(from_store, writer))

async def main():
    await (await asyncio.start_server(relay, "127.0.0.1", int(sys.argv[1]))).serve_forever()

asyncio.run(main())
PYTHON
until curl -sf -o /dev/null "$AWS_ENDPOINT_URL/healthz"; do sleep 0.1; done

head -c 32 /dev/urandom | base64 >secret
for i in 1 2 3; do
    vaultdb -id "old$i" -haddr "10.0.0.$i:11000" -raddr "10.0.0.$i:12000" --etcd-addr "10.0.0.$i:2379" --cluster-secret-file secret \
        --bootstrap-expect 3 --peers=10.0.0.{1..3}:11000 --backup-to s3://my-bucket/vault --backup-recipient "$RECIPIENT" "old$i" \
        >"old$i.log" 2>&1 &
done
until [ "$(cat old?.log | grep -c ' ready: ')" = 3 ]; do sleep 0.1; done
cp old1/ca.pem old-ca.pem
admin=$(vaultdb token admin old1)
at=(--endpoints 10.0.0.1:11000 --tls-ca old-ca.pem)

# Takes the method, the token and the request.
etcd() {
    curl -sS --fail-with-body --cacert old-ca.pem -H "Authorization: $2" "https://10.0.0.3:2379/v3/$1" -d "$3"
}

put_archived() {
    local revision
    revision=$(vaultdb put app/color "$1" "${at[@]}" --token "$admin" --output json | jq .revision)
    until curl -s --cacert old-ca.pem -H "Authorization: Bearer $admin" https://10.0.0.1:11000/status |
        jq -e ".backup.revision >= $revision" >/dev/null; do sleep 0.1; done
}

lose_all_machines() {
    local pids
    mapfile -t pids < <(cat old?/LOCK)
    { kill -KILL "${pids[@]}" && wait "${pids[@]}"; } 2>/dev/null
    rm -r old?
}

read_as_old_clients() (
    unset VAULTDB_TOKEN
    echo "token: $(vaultdb get app/color "${at[@]}" --token-file app-token)"
    echo "certificate: $(vaultdb get app/color "${at[@]}" --client-cert reports/cert.pem --client-key reports/key.pem)"
    session=$(etcd auth/authenticate "" '{"name":"ada","password":"correct-horse"}' | jq -r .token)
    echo "password: $(vaultdb get app/color "${at[@]}" --token "$session")"
)

vaultdb token create app --read app/ "${at[@]}" --token "$admin" >app-token
vaultdb token create reports --read app/ --certificate reports "${at[@]}" --token "$admin" >/dev/null
etcd auth/role/add "$admin" '{"name":"app"}'
etcd auth/role/grant "$admin" "{\"name\":\"app\",\"perm\":{\"key\":\"$(printf app/color | base64)\"}}"
etcd auth/user/add "$admin" '{"name":"ada","password":"correct-horse"}'
etcd auth/user/grant "$admin" '{"user":"ada","role":"app"}'
put_archived blue
