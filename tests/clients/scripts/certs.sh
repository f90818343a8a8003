# Other TLS implementations accept the files of `flotilla certs`, and a running node follows
# renewals and revocations. Run by manual.sh.

# accepted DIR: all clients connect with the authority and the device's files in DIR.
accepted() {
    local ca=$1/ca.pem cert=$1/clients/device.pem key=$1/clients/device.key
    local verify=(openssl verify -x509_strict -check_ss_sig -auth_level 2)
    "${verify[@]}" -CAfile "$ca" -purpose sslserver -verify_ip ::1 certs/server.pem
    "${verify[@]}" -CAfile certs/ca.pem -purpose sslclient -crl_check -CRLfile certs/revoked.pem "$cert"
    "${verify[@]}" -CAfile "$1/nodes-ca.pem" -verify_hostname node-1 certs/nodes/node-1.pem
    publish "$1" device
    python3 - "$ca" "$cert" "$key" <<'END'
import socket, ssl, sys
context = ssl.create_default_context(cafile=sys.argv[1])
context.verify_flags |= ssl.VERIFY_X509_STRICT
context.load_cert_chain(*sys.argv[2:])
stream = context.wrap_socket(socket.create_connection(("127.0.0.1", 8883)), server_hostname="new.example")
stream.sendall(b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0")
assert stream.recv(4) == b"\x20\x02\0\0"
END
    node - "$ca" "$cert" "$key" <<'END'
const [ca, cert, key] = process.argv.slice(2).map((file) => require("fs").readFileSync(file));
const stream = require("tls").connect({ host: "127.0.0.1", port: 8883, ca, cert, key });
process.exitCode = 1;
stream.write("\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0");
stream.on("data", (connack) => process.exit(connack.toString("hex") === "20020000" ? 0 : 1));
END
}

# publish DIR CLIENT
publish() {
    mosquitto_pub -h localhost -p 8883 --cafile "$1/ca.pem" -q 1 -t hello -m hi \
        --cert "$1/clients/$2.pem" --key "$1/clients/$2.key"
}

serves_current_certificate() {
    openssl s_client -connect localhost:8883 < /dev/null 2> /dev/null | openssl x509 | cmp - certs/server.pem
}

flotilla certs create --host new.example --node node-1 --client device other
flotilla start --certs certs --mqtts 0.0.0.0:8883 2> node.log
accepted certs
fails mosquitto_pub -h localhost -p 8883 --cafile certs/ca.pem -q 1 -t hello -m anonymous
$(grep -o 'flotilla pub .* hi' node.log) -q 1

cp -r certs old
flotilla certs renew ca nodes-ca
flotilla certs renew --new-keys
fails cmp old/server.pem certs/server.pem
eventually serves_current_certificate
accepted certs
accepted old

flotilla certs revoke device
eventually fails publish old device
publish old other
