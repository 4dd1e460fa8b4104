# shellcheck shell=sh disable=SC2154 # build.sh prepends common.sh
# This is the installer of the tarball. It has the result of `make install`, or with --uninstall of `make uninstall`.
# Like those, it puts the files below $DESTDIR if that is set.

set -eu
root=${DESTDIR:-}
prefix=/usr/local
usage="usage: $0 [--uninstall]"

fail() {
	echo "error: $1" >&2
	exit "${2:-1}"
}

case $* in
'' | --uninstall) ;;
-h | --help)
	echo "$usage"
	echo "Installs mxshield in $prefix, or uninstalls it. The config and the state are kept."
	exit 0
	;;
*) fail "$usage" 2 ;;
esac
[ -n "$root" ] || [ "$(id -u)" = 0 ] || fail "run $0 as root"

if [ "$*" = --uninstall ]; then
	# Without this test, the agent of a package would be stopped and disabled.
	[ -e "$root$prefix/sbin/mxshield-agent" ] || fail "mxshield is not installed in $prefix"
	uninstall "$root" "$prefix"
	exit 0
fi

# install(1) replaces a file instead of writing to it, which also works for a running program.
source=$(dirname "$0")
[ -d "$source$prefix" ] || fail "$source$prefix is missing; unpack the whole tarball"
(cd "$source$prefix" && find . -type f) | while read -r file; do
	if [ -n "$(find "$source$prefix/$file" -perm -u+x)" ]; then mode=0755; else mode=0644; fi
	install -D -m "$mode" "$source$prefix/$file" "$root$prefix/$file"
done
finish_install "$root" "$prefix" "$source/mxshield.yaml"
