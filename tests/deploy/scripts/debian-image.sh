#!/bin/bash
# Usage: debian-image.sh FOLDER
#
# Writes a Debian system for an emulator into FOLDER, unless it is there: root.img, vmlinuz and
# initrd.img. The system has systemd, no way to the outside, and a root shell on TCP port 2222.
set -euo pipefail

script=$(realpath "$0")
mkdir -p "$1"
cd "$1"
exec 9>lock
flock 9
if [ root.img -nt "$script" ]; then
    exit
fi

# The test build needs this machine's glibc or a newer one.
# shellcheck source=/dev/null
suite=$(. /etc/os-release && [ "$ID" = debian ] && echo "$VERSION_CODENAME" || echo trixie)
packages=linux-image-cloud-amd64,systemd,systemd-sysv,udev,dbus,adduser,procps,sudo,e2fsprogs,xfsprogs,libeatmydata1
rm -rf root
unshare --mount mmdebstrap --variant=apt --include="$packages" "$suite" root

cat >root/etc/systemd/network/host.network <<END
[Match]
Name=e*
[Network]
Address=10.0.2.15/24
LinkLocalAddressing=no
END
cat >root/etc/systemd/system/shell.socket <<END
[Socket]
ListenStream=2222
Accept=yes
[Install]
WantedBy=sockets.target
END
cat >root/etc/systemd/system/shell@.service <<END
[Service]
ExecStart=/bin/bash
StandardInput=socket
END
systemctl --root=root enable systemd-networkd.service shell.socket
systemctl --root=root mask getty.target serial-getty@ttyS0.service e2scrub_reap.service timers.target
echo 'APT::Get::Assume-Yes "true";' >root/etc/apt/apt.conf.d/yes
echo machine >root/etc/hostname
echo '127.0.0.1 localhost machine' >root/etc/hosts
# Switch periodic writeback off. It would save unsynced data, and so hide a missing sync.
echo 'vm.dirty_writeback_centisecs = 0' >root/etc/sysctl.d/unsynced.conf

cp -L root/vmlinuz root/initrd.img .
rm -f new.img
mkfs.ext4 -q -d root new.img 2G
rm -rf root
mv new.img root.img
