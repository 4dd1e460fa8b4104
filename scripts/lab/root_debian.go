//go:build linux

package lab

import (
	"context"
	_ "embed"
	"os"
	"path/filepath"
	"slices"
)

// These kinds of root file system are complete Debian installations, for which the maintainer scripts are run. They
// have a package database, systemd, and Postfix with Debian's default settings. StartSystemd boots them.
const (
	KindDebian12 Kind = "debian12"
	KindDebian13 Kind = "debian13"

	// These also have rsyslog, with Debian's default settings.
	KindDebian12Rsyslog Kind = "debian12+rsyslog"
	KindDebian13Rsyslog Kind = "debian13+rsyslog"

	// This one also has nginx and Apache, neither of which is started.
	KindDebian12Web Kind = "debian12+web"

	// This one also has fail2ban and nft. fail2ban is not started.
	KindDebian12Fail2ban Kind = "debian12+fail2ban"
)

// debianPackages lists the packages of a complete Debian installation. apt expands the pattern ?essential. rpm is
// needed to test the installation of mxshield's RPM package.
var debianPackages = []string{"postfix", "?essential", "apt", "passwd", "iproute2", "systemd", "rpm"}

var debianRsyslogPackages = []string{"postfix", "?essential", "passwd", "iproute2", "systemd", "rsyslog"}

var debianWebPackages = slices.Concat(debianPackages, []string{"nginx", "apache2"})

var debianFail2banPackages = slices.Concat(debianPackages, []string{"fail2ban", "nftables", "netbase"})

func (k Kind) isFullInstall() bool { return slices.Contains(rootPackages[k], "?essential") }

//go:embed root_debian.sh
var debianScript string

// install installs the packages with dpkg. It uses private namespaces, so maintainer scripts cannot see the machine's
// processes or network.
func (b *rootBuilder) install(ctx context.Context) error {
	b.log("installing them")
	for _, dir := range []string{"old-root", "debs"} {
		if err := os.MkdirAll(filepath.Join(b.rootDir, dir), 0o755); err != nil {
			return err
		}
	}
	return b.run(ctx, "unshare", "--mount", "--net", "--uts", "--ipc", "--pid", "--fork", "--kill-child",
		"sh", "-c", debianScript, "sh", b.rootDir, filepath.Join(b.tempDir, "cache/archives"))
}
