#!/bin/sh
# release.sh DIR adds an SBOM and checksums to the packages in DIR. `make release` calls it. It signs the checksums if
# SIGN_KEY is the path of a private SSH key, or of a public key whose private key is in ssh-agent.
set -eu
out=$(cd "$1" && pwd)
cd "$(dirname "$0")/../.."

CGO_ENABLED=0 "$GO" -C scripts/tools run -trimpath ./sbom "$VERSION" \
	"$PWD/bin/mxshield-agent" "$PWD/bin/mxshieldctl" >"$out/mxshield-$VERSION.cdx.json"

cd "$out"
sha256sum mxshield[-_]* >SHA256SUMS
if [ -n "${SIGN_KEY:-}" ]; then
	ssh-keygen -q -Y sign -n mxshield -f "$SIGN_KEY" SHA256SUMS
else
	echo 'note: SHA256SUMS is not signed; to sign it, run make release SIGN_KEY=~/.ssh/id_ed25519' >&2
fi
cat SHA256SUMS
