package daemon

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
)

// This file starts an agent from the flags of the run command, and keeps it apart from an installed agent. An agent
// with --dir shares no file with that one. In particular, it never reads the installed config, with which it would take
// over the listeners and the cluster membership, and repeat the notifications and reports.

// separateAgentHint describes a start that needs no privileges and works next to another agent.
const separateAgentHint = "for a separate dry run, which needs no privileges, " +
	"use `mxshield-agent run --dry-run --log FILE --dir DIR` with a new directory of your own"

// startsFromFlags reports whether the run command has a flag other than --stdin.
func startsFromFlags(c *cli.Context) bool {
	return slices.ContainsFunc([]string{"log", "interface", "dry-run", "dir"}, c.IsSet)
}

// parseRunFlags returns the flags that override the config.
func parseRunFlags(c *cli.Context) (flags config.Flags, err error) {
	flags.Stdin = c.Bool("stdin")
	flags.Interfaces = c.StringSlice("interface")
	if c.IsSet("dry-run") {
		flags.DryRun = new(c.Bool("dry-run"))
	}

	for _, file := range c.StringSlice("log") {
		file, err = absolutePath("--log", file)
		if err != nil {
			return flags, err
		}
		flags.Logs = append(flags.Logs, file)
	}
	if c.IsSet("dir") {
		flags.Dir, err = absolutePath("--dir", c.String("dir"))
	}
	return flags, err
}

// absolutePath resolves the value of a flag. It rejects a missing value, for which the parser takes the next flag:
// "--dir --dry-run" must not start an agent that drops packets.
func absolutePath(flag, path string) (string, error) {
	if path == "" || path[0] == '-' {
		return "", usageErrorf("%s needs a path, not %q", flag, path)
	}
	return filepath.Abs(path)
}

// configFileForRun returns the config of the run command, with the flags that override it.
func configFileForRun(c *cli.Context) (*configFile, error) {
	flags, err := parseRunFlags(c)
	if err != nil {
		return nil, err
	}

	// Only a service keeps a backup of its config. While the service is stopped, no lock protects its state and filter.
	stateDir := cmp.Or(flags.Dir, control.DefaultStateDir)
	if startsFromFlags(c) && !isUnattended() && exists(filepath.Join(stateDir, backupName)) {
		return nil, usageErrorf("%s belongs to the installed agent: pass another directory with --dir", stateDir)
	}

	file := newConfigFile(c.String("config"), c.IsSet("config"))
	file.flags = flags
	if flags.Dir == "" {
		return file, nil
	}

	file.backupPath = ""
	if !file.explicitPath {
		file.path = os.DevNull
	}
	given, _ := os.Stat(file.path) // SameFile is false if a file is missing
	installed, _ := os.Stat(config.DefaultPath)
	if os.SameFile(given, installed) {
		return nil, usageErrorf("%s belongs to the installed agent: with --dir, omit --config, "+
			"or pass a copy without the cluster, listeners, feeds, hooks, reports and notifications", file.path)
	}
	return file, nil
}

// prepareSeparateFilter mounts a BPF file system for the pins of an agent with --dir. It fails if an agent is
// installed, even on other interfaces: this one would drop packets and close connections that the other allows.
func prepareSeparateFilter(pins string) error {
	fallback := config.ReadFallback(config.DefaultPath) // finds the paths even in an invalid file
	installed := fallback.FrozenConfig()
	for _, path := range []string{installed.Socket, installed.Pins} {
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
	if err := unix.Mount("bpf", dir, "bpf", 0, "mode=0700"); err != nil {
		return hint.New("dropping packets with --dir needs CAP_SYS_ADMIN, which root has outside a container",
			"cannot mount a BPF file system on %s: %w", dir, err)
	}
	return nil
}

// statusCommand returns a shell command that shows the agent's status. It includes the state and the pins, because
// mxshieldctl would otherwise act on those of the installed agent once this agent has stopped.
func statusCommand(cfg *config.Config) string {
	program := "mxshieldctl"
	self, _ := os.Executable()
	if sibling := filepath.Join(filepath.Dir(self), program); exists(sibling) {
		program = shellWord(sibling) // a build directory is not in PATH
	}
	if os.Geteuid() == 0 && os.Getenv("SUDO_USER") != "" {
		program = "sudo " + program
	}

	return fmt.Sprintf("%s --socket %s --state-dir %s --pins %s status",
		program, shellWord(cfg.Socket), shellWord(filepath.Dir(cfg.StatePath)), shellWord(cfg.Pins))
}

// shellWord quotes s for a shell, if necessary.
func shellWord(s string) string {
	if regexp.MustCompile(`^[\w./-]+$`).MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
