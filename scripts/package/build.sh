#!/bin/sh
# build.sh DIR ARCHES KINDS builds the packages in DIR. `make packages` and `make release` call it after they have put
# the programs and man pages in bin. The output is reproducible for a given commit and Go version.
set -eu
cd "$(dirname "$0")/../.."
mkdir -p "$1"
out=$(cd "$1" && pwd)
work=$out/work
if [ -z "$VERSION" ]; then
	echo 'error: cannot determine the version without git' >&2
	echo 'hint: run make packages VERSION=0.15.0' >&2
	exit 1
fi
export SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-0}"
umask 022

# licences prints the project's licence and those of the linked libraries, which require attribution.
licences() {
	cat LICENSE
	printf '\n\n======== Go\n\n'
	cat "$("$GO" env GOROOT)/LICENSE"
	GOOS=linux "$GO" list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}} {{.Dir}}{{end}}{{end}}' \
		./agent/mxshield-agent ./ctl/mxshieldctl |
		LC_ALL=C sort -u | while read -r path version dir; do
		printf '\n\n======== %s %s\n\n' "$path" "$version"
		find "$dir" -maxdepth 1 -type f \( -name 'LICEN*' -o -name 'COPYING*' -o -name 'NOTICE*' \) |
			LC_ALL=C sort | xargs -d '\n' cat
	done
}

# stage_files ARCH installs the programs and their files under $root/usr. Programs for the build host's architecture are
# taken from bin.
stage_files() {
	root=$work/$1
	doc=$root/usr/share/doc/mxshield
	if [ "$1" = "$("$GO" env GOHOSTARCH)" ]; then
		bin=$PWD/bin
	else
		bin=$work/bin-$1
		make -s build GOARCH="$1" BIN="$bin"
	fi
	make -s -o build files BIN="$bin" DESTDIR="$root" PREFIX=/usr
	install -D -m 0644 ctl/manual/mxshield.yaml "$root/usr/share/mxshield/mxshield.yaml"
	install -D -m 0644 scripts/package/copyright "$doc/copyright"
	install -m 0644 CHANGELOG.md "$doc/changelog"
	install -m 0644 "$work/LICENSE" "$doc/licences"
	gzip -9n "$doc/changelog" "$doc/licences" "$root"/usr/share/man/man?/*
}

# stage_debian ARCH copies the staged files and adapts the copy to Debian policy.
stage_debian() {
	root=$work/$1-deb
	cp -al "$work/$1" "$root"
	mv "$root/usr/share/zsh/site-functions" "$root/usr/share/zsh/vendor-completions"
	{
		printf 'mxshield (%s-1) unstable; urgency=medium\n\n  * See changelog.gz for the changes in this release.\n\n' "$VERSION"
		printf ' -- mxshield <mxshield@users.noreply.github.com>  %s\n' "$(LC_ALL=C date -u -R -d "@$SOURCE_DATE_EPOCH")"
	} | gzip -9n >"$root/usr/share/doc/mxshield/changelog.Debian.gz"
	install -D -m 0644 scripts/package/lintian-overrides "$root/usr/share/lintian/overrides/mxshield"
}

# pack ARCH ROOT FILE builds the deb or RPM package FILE from the directory ROOT.
pack() { "$GO" -C scripts/tools run -trimpath ./pack "$VERSION" "$1" "$work" "$2" "$out/$3"; }

# rpm_arch ARCH prints RPM's name for a Go architecture.
rpm_arch() { echo "$1" | sed 's/amd64/x86_64/; s/arm64/aarch64/'; }

# tarball ARCH builds the tarball. install.sh copies its directory usr/local. The other files are for a manual setup.
tarball() {
	name=mxshield-$VERSION-linux-$1
	make -s -o build files BIN="$bin" DESTDIR="$work/$name" PREFIX=/usr/local
	install -m 0755 "$work/install" "$work/$name/install.sh"

	ln -t "$work/$name" "$work/$name/usr/local/sbin/mxshield-agent" "$work/$name/usr/local/bin/mxshieldctl"
	install -m 0644 -t "$work/$name" "$work/LICENSE" ctl/manual/mxshield.yaml ctl/manual/openapi.yaml \
		scripts/package/systemd/* scripts/package/selinux/* agent/ops/export/share/* scripts/demo/sample.log
	sed -i 's|@PREFIX@|/usr/local|g' "$work/$name"/*.service
	mkdir "$work/$name/systemd"
	(cd "$work/$1/usr/lib/systemd" && cp -r --parents system/*.service.d system-generators "$work/$name/systemd")
	install -m 0644 ctl/manual/install.md "$work/$name/INSTALL.md"
	install -D -m 0644 -t "$work/$name/fail2ban/action.d" scripts/package/fail2ban/mxshield.conf
	install -D -m 0755 -t "$work/$name/hooks" scripts/package/hooks/*
	install -D -m 0644 -t "$work/$name/formats" agent/parse/format/shipped/*

	tar -C "$work" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -c "$name" |
		gzip -n >"$out/$name.tar.gz"
}

# image ARCH builds a container image from the staged programs and licenses. The agent needs /tmp for temporary files.
image() {
	root=$work/$1-image
	mkdir -p "$root/tmp"
	(cd "$work/$1" &&
		cp -l --parents usr/sbin/mxshield-agent usr/bin/mxshieldctl usr/share/doc/mxshield/licences.gz "$root")
	"$GO" -C scripts/tools run -trimpath ./image "$VERSION" "$1" "$root" "$out/mxshield-$VERSION-image-$1.tar"
}

rm -rf "$work" "$out"/mxshield[-_]* "$out"/SHA256SUMS*
mkdir "$work"
export CGO_ENABLED=0
licences >"$work/LICENSE"
for script in postinstall preremove postremove install; do
	cat scripts/package/common.sh "scripts/package/$script.sh" >"$work/$script"
done

for arch in $2; do
	stage_files "$arch"
	for kind in $3; do
		case $kind in
		deb) stage_debian "$arch" && pack "$arch" "$work/$arch-deb" "mxshield_$VERSION-1_$arch.deb" ;;
		rpm) pack "$arch" "$work/$arch" "mxshield-$VERSION-1.$(rpm_arch "$arch").rpm" ;;
		tar) tarball "$arch" ;;
		image) image "$arch" ;;
		*)
			echo "error: unknown package format $kind in KINDS; use deb, rpm, tar or image" >&2
			exit 1
			;;
		esac
	done
done

rm -r "$work"
ls "$out"
