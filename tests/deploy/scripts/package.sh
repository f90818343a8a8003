#!/bin/bash
# Installs, upgrades, removes and purges the Debian package. Run it with overlay.sh.
set -euxo pipefail
[ "$PWD" = /run/test ]
trap 'cat /run/flotilla.log' ERR

not() { ! "$@"; }
message_is_kept() { [ "$(mosquitto_sub -t kept -C 1 -W 20)" = hello ]; }
install_package() { dpkg --no-triggers --path-include '/usr/share/*' --install "$1"; }
config=/etc/flotilla/flotilla.toml

: "Make the overlay look like a machine with systemd and without Flotilla"
dpkg --no-triggers --purge flotilla
rm -rf /var/lib/flotilla /etc/flotilla /usr/sbin/policy-rc.d
cp /bin/systemctl systemctl.real
install systemctl.sh /bin/systemctl
mkdir -p /run/systemd/system

: "Installation starts the service as its own user"
install_package flotilla_*.deb
[ -z "$(dpkg --verify flotilla)" ]
systemctl is-enabled flotilla
first=$(cat /run/flotilla.pid)
[ "$(ps -o user= -p "$first")" = flotilla ]
[ "$(stat -c '%U %a' /var/lib/flotilla)" = "flotilla 700" ]
[ "$(stat -c '%U %a' $config)" = "root 644" ]
mosquitto_pub -q 1 -r -t kept -m hello
zgrep -i '^\.TH "\?flotilla' /usr/share/man/man1/flotilla.1.gz
bash -c '. /usr/share/bash-completion/completions/flotilla && complete -p flotilla'
[ -f "$(sed -n 's|^Documentation=file://||p' /lib/systemd/system/flotilla.service)" ]

: "Commands find the service's data, and an ordinary user learns how to start without it"
flotilla check-config >output 2>&1
grep /var/lib/flotilla output
not timeout 20 setpriv --reuid nobody --regid nogroup --clear-groups flotilla start >output 2>&1
grep -e 'add --no-config to start' output

: "An upgrade restarts the service, and keeps data and configuration"
dpkg-deb --raw-extract flotilla_*.deb newer
sed -i 's/^Version: .*/&.1/' newer/DEBIAN/control
dpkg-deb -Znone --build newer newer.deb
echo '# edited' >>$config
install_package newer.deb
[ ! -e "/proc/$first/exe" ]
message_is_kept
grep -x '# edited' $config

: "Removal stops the service, and keeps the configuration"
dpkg --no-triggers --remove flotilla
not systemctl is-active flotilla
[ ! -e /usr/bin/flotilla ]
grep -x '# edited' $config

: "A service that cannot start does not fail the installation"
echo 'not TOML' >>$config
install_package newer.deb 2>&1 | grep 'the service did not start'
sed -i '$d' $config

: "A purge keeps the data and the operator's own files, and says so"
touch /etc/flotilla/server.key
dpkg --no-triggers --purge flotilla | grep 'are kept'
[ "$(ls /etc/flotilla)" = server.key ]
[ -z "$(find /etc/systemd -name flotilla.service)" ]
install_package newer.deb
message_is_kept

: "An upgrade neither enables nor starts a disabled service"
systemctl stop flotilla
systemctl disable flotilla
install_package newer.deb
not systemctl is-enabled flotilla
not systemctl is-active flotilla

: "A masked service creates no data, so that the node can join a cluster"
dpkg --no-triggers --purge flotilla
rm -r /var/lib/flotilla
systemctl mask flotilla
install_package newer.deb >output 2>&1
not grep -i 'error\|failed' output
[ -z "$(ls -A /var/lib/flotilla)" ]
