#!/bin/sh
# Prints the version of this tree. A tagged commit has the version of its tag. Any other commit gets a version with its
# commit time, which dpkg and rpm sort before the changelog's latest release until that is tagged, and after it from
# then on. Without git, the script prints nothing.

cd "$(dirname "$0")/../.." || exit
# The first heading of the changelog is the next release.
next=$(sed -n 's/^## \([0-9.]*\).*/\1/p' CHANGELOG.md | head -n 1)
if tag=$(git describe --tags --match 'v[0-9]*' --exact-match 2>/dev/null); then
	version=${tag#v}
else
	commit=$(TZ=UTC0 git log -1 --date=format-local:git%Y%m%d.%H%M --format=%cd.%h 2>/dev/null) || exit 0
	if git rev-parse --quiet --verify "refs/tags/v$next" >/dev/null; then
		version=$next+$commit
	else
		version=$next~$commit
	fi
fi
git diff --quiet HEAD 2>/dev/null || version=$version+changed
echo "$version"
