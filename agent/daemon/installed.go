package daemon

import (
	"net"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/bpf"
)

// This file keeps an agent that is started by hand from flags apart from an installed agent. Locks do not suffice,
// because the installed agent's state and filter must also be left alone while it is stopped.

// installedConfig returns the config of the installed agent. If that is invalid, it still has the right paths.
func installedConfig() *config.Config {
	if cfg, err := config.Read(config.DefaultPath, mustExist); err == nil {
		return cfg
	}
	fallback := config.ReadFallback(config.DefaultPath)
	return fallback.FrozenConfig()
}

// flagsMarker returns the path of a file that exists if only agents that were started from flags have used the state.
func flagsMarker(cfg *config.Config) string { return cfg.StatePath + ".from-flags" }

// avoidInstalledAgent fails if cfg needs anything that belongs to an installed agent. That agent is recognized by its
// state file, which works with any init system.
func avoidInstalledAgent(cfg *config.Config) error {
	installed := installedConfig()
	if exists(installed.StatePath) && !exists(flagsMarker(installed)) {
		return checkConflicts(cfg, installed)
	}
	if cfg.StatePath != installed.StatePath {
		return nil
	}

	// The next start must not mistake this agent's state for that of an installed one.
	if err := os.MkdirAll(filepath.Dir(cfg.StatePath), 0o750); err != nil {
		return err
	}
	return os.WriteFile(flagsMarker(cfg), nil, 0o600)
}

// checkConflicts fails if the two configs have a path or a listening address in common.
func checkConflicts(cfg, installed *config.Config) error {
	for _, path := range []struct{ own, installed string }{
		{filepath.Dir(cfg.StatePath), filepath.Dir(installed.StatePath)},
		{cfg.Socket, installed.Socket},
		{cfg.Pins, installed.Pins},
	} {
		if isSamePath(path.own, path.installed) {
			return usageErrorf("%s belongs to the installed agent: pass another directory with --dir", path.own)
		}
	}

	for _, addr := range listenAddrs(cfg) {
		isSameAddr := func(other net.Addr) bool { return other.String() == addr.String() }
		if slices.ContainsFunc(listenAddrs(installed), isSameAddr) {
			return usageErrorf("the installed agent listens on %s: remove that listener from this agent's config", addr)
		}
	}
	return nil
}

// prepareSeparateFilter mounts a BPF file system for the pins of an agent with --dir. It fails if an agent is
// installed, even on other interfaces: this one would drop packets and close connections that the other allows.
func prepareSeparateFilter(pins string) error {
	installed := installedConfig()
	paths := []string{installed.Pins}
	if !exists(flagsMarker(installed)) { // otherwise a dry run from flags may have created these files
		paths = append(paths, installed.Socket, installed.StatePath)
	}
	for _, path := range paths {
		if exists(path) {
			return usageErrorf("cannot drop packets next to the installed agent (%s exists): add --dry-run", path)
		}
	}

	dir := filepath.Dir(pins)
	var stat unix.Statfs_t
	if unix.Statfs(dir, &stat) == nil && uint32(stat.Type) == unix.BPF_FS_MAGIC {
		return nil
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := unix.Mount(bpf.DirMountSource, dir, "bpf", 0, "mode=0700"); err != nil {
		return hint.New("dropping packets with --dir needs CAP_SYS_ADMIN, which root has outside a container",
			"cannot mount a BPF file system on %s: %w", dir, err)
	}
	return nil
}

// isSamePath reports whether two paths are equal or lead to the same file.
func isSamePath(a, b string) bool {
	infoA, _ := os.Stat(a) // SameFile is false if a file is missing
	infoB, _ := os.Stat(b)
	return a == b || os.SameFile(infoA, infoB)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
