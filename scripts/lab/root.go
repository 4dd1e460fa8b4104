//go:build linux

package lab

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/internal/download"
)

// This file manages the cache of private root file systems. Such a file system is a directory into which Debian
// packages have been unpacked, for example those of Postfix. The lab runs servers from it, so that nothing has to be
// installed on the machine, and conflicting servers can be tested side by side. A Kind names the set of packages.

// recipeVersion is part of the cache key of a private root file system. Increment it whenever the way in which these
// file systems are built changes their contents.
const recipeVersion = "r3"

// rootInfo describes a private root file system. It is stored in lab.json in the top directory.
type rootInfo struct {
	Packages []string // package file names, as NAME_VERSION_ARCH.deb
	Dovecot  string   // Dovecot version
	Maps     []string // lookup table types, from postconf -m
}

// CacheDir returns $MXSHIELD_LAB_CACHE, or /var/cache/mxshield-lab if that is not set.
func CacheDir() string {
	return cmp.Or(os.Getenv("MXSHIELD_LAB_CACHE"), "/var/cache/mxshield-lab")
}

// PostfixRoot returns a root file system for StartPostfix, with Debian's Postfix, Dovecot and their dependencies. The
// release is the machine's own on Debian, and Debian 12 elsewhere. The first call downloads the packages (about 50 MB)
// and unpacks them; $MXSHIELD_LAB_MIRROR overrides the mirror. It installs nothing on the machine, runs no maintainer
// scripts and does not change the apt state. Later calls return the directory in cacheDir that is named
//
//	DISTRIBUTION-VERSION-ARCH-RECIPE-postfix_VERSION-HASH OF ALL PACKAGE VERSIONS
//
// and do not check for updates; remove the directory to get newer packages. A finished root is never modified.
// Concurrent callers, including other processes, wait for a single download. If log is not nil, it receives progress
// messages. A download sets the umask of the process to 022.
func PostfixRoot(ctx context.Context, cacheDir string, log func(string)) (string, error) {
	return Root(ctx, cacheDir, KindPostfix, log)
}

// Root returns the directory of a private root file system of the given kind, and builds it on first use as PostfixRoot
// describes. Except for KindPostfix, the directory name begins with the kind.
func Root(ctx context.Context, cacheDir string, kind Kind, log func(string)) (string, error) {
	dir, err := findOrBuildRoot(ctx, cacheDir, kind, log)
	if err != nil && !errors.Is(err, ErrNotRoot) {
		return "", fmt.Errorf("%w: %w", download.ErrLab, err)
	}
	return dir, err
}

func findOrBuildRoot(ctx context.Context, cacheDir string, kind Kind, log func(string)) (string, error) {
	if rootPackages[kind] == nil {
		return "", fmt.Errorf("unknown root file system kind %q", kind)
	}
	if log == nil {
		log = func(string) {}
	}

	rel, err := hostRelease()
	if err != nil {
		return "", err
	}
	rel.arch = cmp.Or(archByKind[kind], rel.arch)
	if dir := newestRoot(cacheDir, kind, rel); dir != "" {
		return dir, nil
	}

	if os.Geteuid() != 0 {
		return "", ErrNotRoot
	}
	unix.Umask(serverUmask)
	unlock, err := lockCache(ctx, cacheDir, log)
	if errors.Is(err, unix.EROFS) || errors.Is(err, os.ErrPermission) {
		return "", fmt.Errorf("%w: %w; set MXSHIELD_LAB_CACHE to a writable directory", download.ErrUnavailable, err)
	}
	if err != nil {
		return "", err
	}
	defer unlock()
	if dir := newestRoot(cacheDir, kind, rel); dir != "" {
		return dir, nil // another process built the file system while this one waited for the lock
	}
	return buildRootLocked(ctx, cacheDir, kind, rel, log)
}

// buildRootLocked builds a root file system in a temporary directory, moves it into the cache and returns its path.
// The caller must hold the cache's lock.
func buildRootLocked(ctx context.Context, cacheDir string, kind Kind, rel osRelease, log func(string)) (string, error) {
	// This process holds the lock, so any temporary directory in the cache was left by a process that has died.
	for _, name := range dirNames(cacheDir) {
		if strings.HasPrefix(name, "tmp-") {
			if err := removeTree(filepath.Join(cacheDir, name)); err != nil {
				return "", err
			}
		}
	}
	tmp, err := os.MkdirTemp(cacheDir, "tmp-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(tmp)

	suite := suiteByKind[kind]
	b := rootBuilder{
		kind:     kind,
		suite:    suite,
		tempDir:  tmp,
		rootDir:  filepath.Join(tmp, "root"),
		release:  rel,
		log:      log,
		listsDir: filepath.Join(cacheDir, "apt-"+rel.cacheKey()+cmp.Or(suite, rel.codename)),
	}
	name, err := b.build(ctx)
	if err != nil {
		return "", fmt.Errorf("build root file system for %s: %w", kind, err)
	}

	dir := filepath.Join(cacheDir, name)
	if err := os.Rename(b.rootDir, dir); err != nil {
		return "", err
	}
	return dir, nil
}

// newestRoot returns the most recently built root file system of the given kind, or "" if there is none. Each one is
// renamed into place when it is complete, so the result is never partly built.
func newestRoot(cacheDir string, kind Kind, rel osRelease) string {
	prefix := rootNamePrefix(kind, rel)
	var newest string
	var newestTime time.Time
	for _, name := range dirNames(cacheDir) {
		dir := filepath.Join(cacheDir, name)
		st, err := os.Stat(filepath.Join(dir, "lab.json"))
		if err == nil && strings.HasPrefix(name, prefix) && st.ModTime().After(newestTime) {
			newest = dir
			newestTime = st.ModTime()
		}
	}
	return newest
}

// lockCache creates the cache directory if necessary, and waits for its lock.
func lockCache(ctx context.Context, cacheDir string, log func(string)) (unlock func(), err error) {
	if err := os.MkdirAll(cacheDir, 0o755); err != nil {
		return nil, err
	}
	return lockFile(ctx, filepath.Join(cacheDir, "lock"), log)
}

// lockFile waits for an exclusive flock on path. The kernel releases the lock if its owner dies.
func lockFile(ctx context.Context, path string, log func(string)) (unlock func(), err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, err
	}

	logWaiting := sync.OnceFunc(func() { log("waiting for another process to finish building the root file system") })
	for {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return func() { f.Close() }, nil
		}
		if err != unix.EWOULDBLOCK && err != unix.EINTR {
			f.Close()
			return nil, fmt.Errorf("lock %s: %w", path, err)
		}

		logWaiting()
		select {
		case <-ctx.Done():
			f.Close()
			return nil, fmt.Errorf("wait for %s: %w", path, ctx.Err())
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// osRelease is the Debian release from which root file systems are built by default.
type osRelease struct {
	version, codename, arch string
	debianHost              bool // the machine runs this release, so its apt sources provide it
}

func (r osRelease) cacheKey() string {
	return fmt.Sprintf("debian-%s-%s-%s-", r.version, r.arch, recipeVersion)
}

func hostRelease() (osRelease, error) {
	for _, tool := range []string{"apt-get", "apt-config", "dpkg", "dpkg-deb", "tar"} {
		if _, err := exec.LookPath(tool); err != nil {
			return osRelease{}, fmt.Errorf(
				"%w: %s not found: root file systems are built with the package tools of Debian or Ubuntu",
				download.ErrUnavailable, tool)
		}
	}

	text, err := os.ReadFile("/etc/os-release")
	if err != nil {
		return osRelease{}, err
	}

	arch, err := exec.Command("dpkg", "--print-architecture").Output()
	if err != nil {
		return osRelease{}, fmt.Errorf("dpkg --print-architecture: %w", err)
	}
	return parseRelease(string(text), strings.TrimSpace(string(arch))), nil
}

// parseRelease returns the release for a machine with the given /etc/os-release. The tests depend on the versions and
// the layout of Debian's packages, so other distributions get Debian 12 instead of their own.
func parseRelease(text, arch string) osRelease {
	field := map[string]string{}
	for line := range strings.Lines(text) {
		if k, v, ok := strings.Cut(strings.TrimSpace(line), "="); ok {
			field[k] = strings.Trim(v, `"'`)
		}
	}

	if field["ID"] != "debian" {
		return osRelease{version: "12", codename: "bookworm", arch: arch}
	}
	codename := field["VERSION_CODENAME"]
	// Debian testing has no version number.
	return osRelease{version: cmp.Or(field["VERSION_ID"], codename), codename: codename, arch: arch, debianHost: true}
}

// rootNamePrefix returns the beginning of the directory name of a cached root file system. For compatibility with
// existing caches, the name does not begin with the kind for KindPostfix.
func rootNamePrefix(kind Kind, rel osRelease) string {
	name := rel.cacheKey() + rootPackages[kind][0] + "_"
	if kind != KindPostfix {
		name = string(kind) + "-" + name
	}
	return name
}

// version returns the upstream version of a package, without the epoch and Debian revision. For example, it returns
// "2.3.19" for dovecot-core_1:2.3.19-2_amd64.deb. It returns "" if the root file system does not contain the package.
func (info *rootInfo) version(name string) string {
	for _, file := range info.Packages {
		version, ok := strings.CutPrefix(file, name+"_")
		if !ok {
			continue
		}

		if _, after, hasEpoch := strings.Cut(version, ":"); hasEpoch {
			version = after
		}
		version, _, _ = strings.Cut(version, "_")
		version, _, _ = strings.Cut(version, "-")
		return version
	}
	return ""
}

func readRootInfo(root string) (rootInfo, error) {
	var info rootInfo
	text, err := os.ReadFile(filepath.Join(root, "lab.json"))
	if err == nil {
		err = json.Unmarshal(text, &info)
	}
	if err != nil {
		return info, fmt.Errorf("%s is not a root file system built by the lab: %w", root, err)
	}
	return info, nil
}
