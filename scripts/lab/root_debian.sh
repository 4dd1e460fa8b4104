# shellcheck shell=sh
# Installs all packages from the directory $2 into the root file system $1. They must already be unpacked there, because
# dpkg and the maintainer scripts need programs from other packages.
set -e
export DEBIAN_FRONTEND=noninteractive LC_ALL=C PATH=/usr/sbin:/usr/bin:/sbin:/bin
echo mx1.example.org >/proc/sys/kernel/hostname
cd "$1"
mount --bind "$2" debs
mount -t proc proc proc
for node in null zero full random urandom; do
	: >dev/$node
	mount --bind /dev/$node dev/$node
done
cp usr/share/base-passwd/passwd.master etc/passwd
cp usr/share/base-passwd/group.master etc/group
echo mx1.example.org >etc/hostname
echo '127.0.0.1 mx1.example.org mx1 localhost' >etc/hosts
ln -sf mawk usr/bin/awk
: >var/lib/dpkg/status
printf '#!/bin/sh\nexit 101\n' >usr/sbin/policy-rc.d # prevents packages from starting services
chmod 755 usr/sbin/policy-rc.d
chroot . ip link set lo up # Postfix's newaliases needs a network interface
chroot . sh -ec 'dpkg --force-depends --force-unsafe-io --unpack /debs/*.deb
	dpkg --force-unsafe-io --configure -a'
rm usr/sbin/policy-rc.d
: >etc/machine-id
