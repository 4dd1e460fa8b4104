//go:build linux

package lab

import (
	"context"
	_ "embed"
	"os"
	"path/filepath"
)

// A whole Debian is installed as its installer would do it, maintainer scripts included: it has a package database, systemd and
// Postfix with Debian's own settings. StartSystemd boots it.
const (
	KindDebian12 Kind = "debian12"
	KindDebian13 Kind = "debian13"
)

// debianPackages: apt knows by itself what is essential. rpm is there to install our own package of that kind.
var debianPackages = []string{"postfix", "?essential", "apt", "passwd", "iproute2", "systemd", "rpm"}

func (k Kind) installed() bool { return k == KindDebian12 || k == KindDebian13 }

//go:embed root_debian.sh
var debianScript string

// install runs in namespaces of its own: maintainer scripts see neither the machine's processes nor its network.
func (b *builder) install(ctx context.Context) error {
	b.log("installing them")
	for _, dir := range []string{"old-root", "debs"} {
		if err := os.MkdirAll(filepath.Join(b.root, dir), 0o755); err != nil {
			return err
		}
	}
	return b.run(ctx, "unshare", "--mount", "--net", "--uts", "--ipc", "--pid", "--fork", "--kill-child",
		"sh", "-c", debianScript, "sh", b.root, filepath.Join(b.tmp, "cache/archives"))
}
