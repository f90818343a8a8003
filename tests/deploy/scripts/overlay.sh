#!/bin/bash
# Usage: overlay.sh FOLDER COMMAND...
#
# Runs a command on a throwaway overlay of this machine, with its own network and processes. The
# command starts in a copy of FOLDER and of these scripts.
set -euo pipefail

if [ $$ != 1 ]; then
    exec unshare --mount --net --pid --fork --kill-child bash "$0" "$@"
fi

scripts=$(dirname "$(realpath "$0")")
cd "$1"
shift
files=("$PWD"/* "$scripts"/*)
mkdir .overlay
mount -t tmpfs tmpfs .overlay
cd .overlay
mkdir -m 755 changes scratch merged
mount -t overlay overlay -o lowerdir=/,upperdir=changes,workdir=scratch merged
mount -t proc proc merged/proc
mount -t tmpfs tmpfs merged/run
mount -t tmpfs -o mode=755 tmpfs merged/dev
cp -a /dev/{null,zero,random,urandom} merged/dev
mkdir -m 755 merged/run/test
cp "${files[@]}" merged/run/test
ip link set lo up
# This shell stays process 1, and reaps orphans.
chroot merged env --ignore-environment --chdir /run/test PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"
