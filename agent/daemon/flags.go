package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/bpf"
)

// This file starts an agent from the flags of the run command.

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
	for _, name := range flags.Interfaces {
		if isMissingValue(name) {
			return flags, usageErrorf("--interface needs a name, not %q", name)
		}
	}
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

// isMissingValue reports whether the value of a flag was omitted, in which case the parser takes the next flag for it.
// "--dir --dry-run" must not start an agent that drops packets.
func isMissingValue(value string) bool { return value == "" || value[0] == '-' }

// absolutePath resolves the value of a flag.
func absolutePath(flag, path string) (string, error) {
	if isMissingValue(path) {
		return "", usageErrorf("%s needs a path, not %q", flag, path)
	}
	return filepath.Abs(path)
}

// configFileForRun returns the config of the run command, with the flags that override it. An agent with --dir never
// runs with the installed config, with which it would take over the listeners and the cluster membership, and repeat
// the notifications and reports.
func configFileForRun(c *cli.Context) (*configFile, error) {
	flags, err := parseRunFlags(c)
	if err != nil {
		return nil, err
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
	if isSamePath(file.path, config.DefaultPath) {
		return nil, usageErrorf("%s belongs to the installed agent: with --dir, omit --config, "+
			"or pass a copy without the cluster, listeners, feeds, hooks, reports and notifications", file.path)
	}
	return file, nil
}

// stopWithTerminal returns a context that is canceled when the agent's terminal is closed. The resulting SIGHUP would
// otherwise only reload the config, and the agent would keep running unseen.
func stopWithTerminal(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	hup := make(chan os.Signal, 1)
	signal.Notify(hup, unix.SIGHUP)

	go func() {
		defer signal.Stop(hup)
		for {
			select {
			case <-ctx.Done():
				return
			case <-hup:
			}

			// A closed terminal returns EIO, whereas a file or a pipe returns ENOTTY.
			if _, err := unix.IoctlGetTermios(unix.Stderr, unix.TCGETS); errors.Is(err, unix.EIO) {
				cancel()
			}
		}
	}()
	return ctx, cancel
}

// printInstructions says how to control an agent that was started from flags. dir is the value of --dir. It does not
// use the log, whose quoting would break the commands.
func printInstructions(w io.Writer, cfg *config.Config, dir string) {
	fmt.Fprintf(w, "To reach this agent, run:\n  %s status\n", controlCommand(cfg, dir))
	fmt.Fprintf(w, "Instead of systemctl, use `kill -HUP %d` to reload this agent, and Ctrl-C to stop it.\n",
		os.Getpid())
}

// printRemainingFilter says how to remove the filter, if it stays attached without an agent.
func printRemainingFilter(w io.Writer, cfg *config.Config, dir string) {
	if attached, _ := bpf.Attachments(cfg.Pins); len(attached) > 0 && bpf.InUse(cfg.Pins) == nil {
		fmt.Fprintf(w, "The filter stays attached and keeps dropping packets. To remove it, run:\n  %s off --purge\n",
			controlCommand(cfg, dir))
	}
}

// controlCommand returns a shell command that runs mxshieldctl for this agent. It includes the state and the pins,
// because mxshieldctl would otherwise act on those of the installed agent once this agent has stopped.
func controlCommand(cfg *config.Config, dir string) string {
	program := "mxshieldctl"
	self, _ := os.Executable()
	if sibling := filepath.Join(filepath.Dir(self), program); exists(sibling) {
		program = shellWord(sibling) // a build directory is not in PATH
	}
	if os.Geteuid() == 0 && os.Getenv("SUDO_USER") != "" {
		program = "sudo " + program
	}

	if dir != "" {
		return program + " --dir " + shellWord(dir)
	}
	return fmt.Sprintf("%s --socket %s --state-dir %s --pins %s",
		program, shellWord(cfg.Socket), shellWord(filepath.Dir(cfg.StatePath)), shellWord(cfg.Pins))
}

// shellWord quotes s for a shell, if necessary.
func shellWord(s string) string {
	if regexp.MustCompile(`^[\w./-]+$`).MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
