//go:build linux

package lab

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/download"
)

// A rootBuilder builds one private root file system, a directory from which the lab can run servers that are not
// installed on the machine. It lets apt-get download the packages of a Kind with all their dependencies, and unpacks
// them into rootDir. apt-get uses a configuration and an empty package database in tempDir, so it neither sees nor
// changes what the machine has installed.
type rootBuilder struct {
	kind             Kind
	tempDir, rootDir string
	suite            string // Debian release to download from; empty means b.release
	listsDir         string // directory of the apt package lists, shared between builds
	release          osRelease
	log              func(string)
}

// build populates b.rootDir and returns the directory name that it should have in the cache.
func (b *rootBuilder) build(ctx context.Context) (string, error) {
	if err := b.writeAptConf(ctx); err != nil {
		return "", err
	}
	if err := b.download(ctx); err != nil {
		return "", err
	}

	debs, err := filepath.Glob(filepath.Join(b.tempDir, "cache/archives/*.deb"))
	if err != nil || len(debs) == 0 {
		return "", errors.Join(errors.New("apt-get downloaded no packages"), err)
	}
	b.log(fmt.Sprintf("unpacking %d packages", len(debs)))
	if err := b.extractPackages(ctx, debs); err != nil {
		return "", err
	}

	var info rootInfo
	for _, deb := range debs {
		info.Packages = append(info.Packages, packageFileName(deb))
	}
	slices.Sort(info.Packages)
	if err := b.configurePackages(ctx, &info); err != nil {
		return "", err
	}

	text, err := json.MarshalIndent(info, "", "\t")
	if err != nil {
		return "", err
	}
	if err := os.WriteFile(filepath.Join(b.rootDir, "lab.json"), text, 0o644); err != nil {
		return "", err
	}

	return b.cacheName(debs, info), nil
}

// configurePackages makes the unpacked packages usable. A complete Debian installation runs their maintainer scripts.
// For any other kind, the lab takes the necessary steps itself, and adds the details of the servers to info.
func (b *rootBuilder) configurePackages(ctx context.Context, info *rootInfo) error {
	if b.kind.isFullInstall() {
		return b.install(ctx)
	}
	if err := b.postInstall(); err != nil {
		return err
	}
	return b.fillServerInfo(ctx, info)
}

// packageListTTL is the age after which the apt package lists are downloaded again.
const packageListTTL = time.Hour

// updateErrors maps a directory of package lists to the error of the last attempt to download them. Later builds in
// this process return that error at once. Without a network, each of them would otherwise wait for its own retries.
var updateErrors sync.Map

// download downloads the packages into b.tempDir. It makes up to three attempts and refreshes the package lists before
// each retry, because networks fail occasionally and a mirror that is being updated returns 404 for listed packages.
func (b *rootBuilder) download(ctx context.Context) error {
	if err, hasFailed := updateErrors.Load(b.listsDir); hasFailed {
		return err.(error)
	}

	const attempts = 3
	lastUpdateFile := filepath.Join(b.listsDir, "read") // only its modification time matters
	var aptErr error                                    // why the latest attempt has failed
	for attempt := range attempts {
		isRetry := attempt > 0
		if isRetry {
			b.log(fmt.Sprintf("retrying after error: %.200s", aptErr))
			select {
			case <-ctx.Done():
				return errors.Join(aptErr, ctx.Err())
			case <-time.After(time.Duration(attempt) * 3 * time.Second):
			}
		}

		if isRetry || !isRecent(lastUpdateFile) {
			b.log("updating package lists")
			aptErr = b.run(ctx, "apt-get", "-q", "-o", "APT::Update::Error-Mode=any", "update")
			if aptErr != nil {
				isLastAttempt := attempt == attempts-1
				if isLastAttempt && ctx.Err() == nil {
					updateErrors.Store(b.listsDir, aptErr)
				}
				continue
			}
			if err := os.WriteFile(lastUpdateFile, nil, 0o644); err != nil {
				return err
			}
		}

		packages, err := b.packagesToDownload(ctx)
		if err != nil {
			return err
		}
		b.log(fmt.Sprintf("downloading %s (first run only)", b.kind))
		args := append([]string{"-q", "-y", "--download-only", "install"}, packages...)
		aptErr = b.run(ctx, "apt-get", args...)
		if aptErr == nil {
			return nil
		}
	}

	return fmt.Errorf("%w\nhint: check that apt can reach the Debian mirror "+
		"(`apt-config dump Acquire` shows its proxies), or set MXSHIELD_LAB_MIRROR to another one; "+
		"downloaded packages are cached in %s", aptErr, filepath.Dir(b.listsDir))
}

// isRecent reports whether the file exists, and was modified within packageListTTL.
func isRecent(path string) bool {
	stat, err := os.Stat(path)
	return err == nil && time.Since(stat.ModTime()) <= packageListTTL
}

// packagesToDownload returns the names to pass to apt-get. It needs the package lists.
func (b *rootBuilder) packagesToDownload(ctx context.Context) (packages []string, err error) {
	packages = slices.Concat(rootPackages[b.kind], basePackages)
	if strings.HasPrefix(packages[0], linuxMetapackagePrefix) {
		// Request the kernel package directly. For a release that is no longer updated, a mirror may keep the kernel
		// but drop the empty metapackage.
		packages[0], err = b.newestKernelPackage(ctx)
	}
	return packages, err
}

// newestKernelPackage returns the name of the newest kernel package.
func (b *rootBuilder) newestKernelPackage(ctx context.Context) (string, error) {
	linuxMetapackage := rootPackages[b.kind][0]
	cmd := exec.CommandContext(ctx, "apt-cache", "depends", linuxMetapackage)
	cmd.Env = append(os.Environ(), "APT_CONFIG="+filepath.Join(b.tempDir, "apt.conf"), "LC_ALL=C")
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("apt-cache depends %s: %w", linuxMetapackage, err)
	}

	match := regexp.MustCompile(`Depends: (linux-image-[0-9]\S+)`).FindSubmatch(out)
	if match == nil {
		return "", fmt.Errorf("%s does not depend on a kernel package: %.200q", linuxMetapackage, out)
	}
	return string(match[1]), nil
}

// cacheName returns the name of the root file system's directory in the cache. It contains the version of the main
// package and a hash of all package versions.
func (b *rootBuilder) cacheName(debs []string, info rootInfo) string {
	version := ""
	for _, deb := range debs {
		fields := strings.Split(packageFileName(deb), "_") // NAME_VERSION_ARCH.deb
		isMainPackage := fields[0] == rootPackages[b.kind][0]
		isKernel := suiteByKind[b.kind] != "" && strings.HasPrefix(fields[0], "linux-image-")
		if len(fields) == 3 && (isMainPackage || isKernel) {
			version = fields[1]
		}
	}
	version = strings.NewReplacer(":", "-", "/", "-", "~", "-", "+", "-").Replace(version)

	sum := sha256.Sum256([]byte(strings.Join(info.Packages, "\n")))
	return rootNamePrefix(b.kind, b.release) + version + "-" + hex.EncodeToString(sum[:6])
}

// packageFileName returns the file name of a downloaded package, with the colons that apt has escaped.
func packageFileName(path string) string {
	return strings.ReplaceAll(filepath.Base(path), "%3a", ":")
}

// writeAptConf writes an apt configuration that takes at most the sources, keys and network settings from the machine.
// It does not share the machine's state, cache or list of installed packages. Most importantly, it omits the hooks in
// apt.conf.d, some of which would empty the machine's own cache.
func (b *rootBuilder) writeAptConf(ctx context.Context) error {
	for _, dir := range []string{"state", "cache/archives/partial", "sources", "log"} {
		if err := os.MkdirAll(filepath.Join(b.tempDir, dir), 0o755); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(filepath.Join(b.listsDir, "partial"), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(b.tempDir, "status"), nil, 0o644); err != nil {
		return err
	}
	if err := b.writeSources(); err != nil {
		return err
	}

	// Copy the proxy and certificate settings from the machine's apt configuration.
	acquire, err := exec.CommandContext(ctx, "apt-config", "dump", "Acquire").Output()
	if err != nil {
		return fmt.Errorf("apt-config dump: %w", err)
	}

	// Builds share srcpkgcache, the parsed package lists, which takes seconds to make.
	conf := fmt.Sprintf(`%[2]s
Dir::State "%[1]s/state";
Dir::State::lists "%[4]s";
Dir::State::status "%[1]s/status";
Dir::Cache "%[1]s/cache";
Dir::Cache::srcpkgcache "%[4]s.bin";
Dir::Log "%[1]s/log";
Dir::Etc::SourceList "/dev/null";
Dir::Etc::SourceParts "%[1]s/sources";
Dir::Etc::Parts "/dev/null";
Dir::Etc::Main "/dev/null";
APT::Architecture "%[3]s";
APT::Architectures { "%[3]s"; };
APT::Install-Recommends "0";
APT::Install-Suggests "0";
APT::Sandbox::User "root";
Acquire::Languages "none";
Acquire::Retries "3";
Acquire::Retries::Delay "false";
`, b.tempDir, acquire, b.release.arch, b.listsDir)
	return os.WriteFile(filepath.Join(b.tempDir, "apt.conf"), []byte(conf), 0o644)
}

// run runs a command in its own process group, so that canceling apt-get also kills its download helpers.
func (b *rootBuilder) run(ctx context.Context, name string, args ...string) error {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = append(download.Environ(), "APT_CONFIG="+filepath.Join(b.tempDir, "apt.conf"),
		"LC_ALL=C", "DEBIAN_FRONTEND=noninteractive")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 5 * time.Second

	out, err := cmd.CombinedOutput()
	if err == nil {
		return nil
	}

	// apt-get has the same exit status for all errors. It prints these words if the network or the mirror fails, but
	// not for an unknown package, suite or signing key.
	if bytes.Contains(out, []byte("E: Failed to fetch ")) {
		err = fmt.Errorf("%w: %w", download.ErrUnavailable, err)
	}
	return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, lastBytes(out, 600))
}

// lastBytes returns the end of a program's output, at most n bytes, for an error message.
func lastBytes(b []byte, n int) string {
	b = bytes.TrimSpace(b)
	start := max(0, len(b)-n)
	return string(b[start:])
}

// extractPackages unpacks the files of the packages into b.rootDir, without running their maintainer scripts.
func (b *rootBuilder) extractPackages(ctx context.Context, debs []string) error {
	// Create the merged-/usr symlinks that current packages expect. tar must not replace them with directories when it
	// extracts a package that still ships /bin.
	for _, dir := range []string{"bin", "sbin", "lib", "lib64"} {
		if err := os.MkdirAll(filepath.Join(b.rootDir, "usr", dir), 0o755); err != nil {
			return err
		}
		if err := os.Symlink("usr/"+dir, filepath.Join(b.rootDir, dir)); err != nil {
			return err
		}
	}

	// tar fails on a truncated stream, so a failure of dpkg-deb is detected too.
	const script = `dpkg-deb --fsys-tarfile "$1" | tar -x --keep-directory-symlink -C "$2" \
		--exclude=./usr/share/doc --exclude=./usr/share/man --exclude=./usr/share/locale`
	for _, deb := range debs {
		if err := b.run(ctx, "sh", "-c", script, "sh", deb, b.rootDir); err != nil {
			return err
		}
	}
	return nil
}

// postInstall performs the steps of the packages' maintainer scripts that the lab depends on.
func (b *rootBuilder) postInstall() error {
	for _, dir := range []string{
		"dev", "proc", "tmp", "run", "root", "old-root", "var/log", "var/lib", "var/spool/rsyslog", "etc",
	} {
		if err := os.MkdirAll(filepath.Join(b.rootDir, dir), 0o755); err != nil {
			return err
		}
	}

	for name, text := range rootFiles {
		if err := os.WriteFile(filepath.Join(b.rootDir, name), []byte(text), 0o644); err != nil {
			return err
		}
	}
	if err := os.Chmod(filepath.Join(b.rootDir, "tmp"), 0o777|os.ModeSticky); err != nil {
		return err
	}

	for _, step := range postInstallSteps[b.kind] {
		if err := step(b.rootDir); err != nil {
			return err
		}
	}
	return nil
}

// fillServerInfo adds the Dovecot version and Postfix's lookup table types to info.
func (b *rootBuilder) fillServerInfo(ctx context.Context, info *rootInfo) error {
	info.Dovecot = info.version("dovecot-core")
	if info.version("postfix") == "" {
		return nil
	}

	conf := filepath.Join(b.rootDir, "etc/postfix/main.cf")
	if err := os.WriteFile(conf, []byte("compatibility_level = 3.6\n"), 0o644); err != nil {
		return err
	}
	out, err := exec.CommandContext(ctx, "chroot", b.rootDir, "/usr/sbin/postconf", "-m").CombinedOutput()
	if err != nil {
		return fmt.Errorf("postconf -m: %w: %s", err, lastBytes(out, 300))
	}
	info.Maps = strings.Fields(string(out))
	return os.Remove(conf)
}
