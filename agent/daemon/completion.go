package daemon

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/cmdline"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file generates the shell completion scripts and the man page.

// packagingCommands returns the hidden commands that `make install` and package builds use.
func packagingCommands(stdout io.Writer) []*cli.Command {
	printManPage := func(c *cli.Context) error {
		if c.NArg() > 0 {
			return usageErrorf("unexpected argument %q: man takes no arguments", c.Args().First())
		}
		fmt.Fprint(stdout, manPage(c.App))
		return nil
	}

	printScript := func(c *cli.Context) error {
		shell := cmp.Or(c.Args().First(), "bash")
		if !slices.Contains(cmdline.Shells, shell) {
			return usageErrorf("unsupported shell %.20q: use one of %s", shell, strings.Join(cmdline.Shells, ", "))
		}
		fmt.Fprint(stdout, cmdline.Script(shell, "mxshield-agent"))
		return nil
	}

	return []*cli.Command{
		{Name: "man", Hidden: true, Usage: "print the man page", Action: printManPage},
		{
			Name:      "completion",
			Hidden:    true,
			Usage:     "print a shell completion script",
			ArgsUsage: "[SHELL]",
			Action:    printScript,
		},
	}
}

func manPage(app *cli.App) *cmdline.Page {
	page := cmdline.NewProgramPage(app, 8)

	page.Section("SIGNALS")
	page.Item("SIGHUP", "Reload the config. "+
		"`mxshieldctl manual config` shows which keys a reload applies and which need a restart.")
	page.Item("SIGTERM, SIGINT", "Stop the agent. Existing blocks stay in force until they expire.")

	page.Section("EXIT STATUS")
	page.Item("0", "The command succeeded, or the agent was stopped by a signal.")
	page.Item("1", "An error occurred.")
	page.Item("2", "The command line or the config is invalid.")
	page.Item("3", "Another agent is already running.")
	page.Item("4", "A required privilege is missing. The error message shows which.")

	page.Section("FILES")
	page.Item(config.DefaultPath, "The config file. See `mxshield.yaml`(5).")
	page.Item(config.Default().StatePath,
		"The state file, which keeps blocks, scores and log positions across restarts.")
	page.Item(config.Default().Pins,
		"The pinned BPF maps and programs, which keep filtering while the agent is stopped.")

	page.Section("SEE ALSO")
	page.Text("`mxshieldctl`(1), `mxshield.yaml`(5). Run `mxshieldctl manual` for the full documentation.")
	return page
}

// flagValues returns the completion candidates for a flag value or argument, by the placeholder that the help has for
// it.
func flagValues(r *cmdline.Request) []cmdline.Value {
	switch r.Wants {
	case "DIR", "FILE", "FILE...|-":
		return cmdline.Files
	case "FORMAT":
		return cmdline.Words("table", "json")
	case "SERVER":
		return cmdline.Words(maillog.MTANames()...)
	case "LEVEL":
		return cmdline.Words("debug", "info", "warn", "error")
	case "SHELL":
		return cmdline.Words(cmdline.Shells...)
	}
	return nil
}
