# shellcheck shell=sh disable=SC2016
# Starts a mail server in a private root file system. This script runs as PID 1 of new PID, mount and UTS namespaces, in
# the network namespace of the lab host. All mounts are private, so they disappear when the process exits for any reason.
#
# Arguments:
#   $1  the cached root file system, which is never modified
#   $2  the working directory, which contains root, upper, work and the directories to bind-mount
#   $3  the host name
#   $4  "copy" to copy the root instead of using an overlay
#   $5  the shell script that starts the server
#   ... DIR:TARGET pairs, each of which bind-mounts the directory DIR of $2 at TARGET in the root
set -e
mount --make-rprivate /
cd "$2"
lower=$1
name=$3
mode=$4
server=$5
shift 5
# Fall back to a copy if the mount fails. An overlay cannot be stacked on another one, such as a container's disk.
if [ "$mode" = copy ] ||
	! mount -t overlay -o "lowerdir=$lower,upperdir=upper,workdir=work" overlay root 2>/dev/null
then
	cp -a "$lower/." root/
	mount --bind root root
fi
# Use bind mounts, so that the log and the configuration are accessible from outside the namespace.
for dir; do
	mkdir -p "root/${dir#*:}"
	mount --bind "${dir%%:*}" "root/${dir#*:}"
done
# Either file can be a symbolic link that leads out of the root. On Ubuntu, resolv.conf points into /run.
cp --remove-destination localtime root/etc/localtime 2>/dev/null || true
cp --remove-destination resolv.conf root/etc/resolv.conf
[ -e root/var/run ] || ln -s /run root/var/run # most packages do not depend on base-files
mount -t tmpfs -o mode=755 tmpfs root/dev
for node in null zero full random urandom; do
	: >root/dev/$node
	mount --bind /dev/$node root/dev/$node
done
mount -t proc proc root/proc
echo "$name" >/proc/sys/kernel/hostname

# Detach the machine's mounts. Otherwise this namespace would keep them busy, including the network namespaces of
# other labs.
cd root
pivot_root . old-root
exec chroot . /bin/sh -ec '
	umount -l /old-root
	eval "$1"
' sh "$server" </dev/null
