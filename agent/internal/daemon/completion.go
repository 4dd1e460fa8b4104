package daemon

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/cmdline"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file generates the shell completion scripts and the man page.

// packagingCommands returns the hidden commands that `make install` and package builds use.
func packagingCommands(stdout io.Writer) []*cli.Command {
	return []*cli.Command{
		{Name: "man", Hidden: true, Usage: "print the man page", Action: func(x *cli.Context) error {
			if x.NArg() > 0 {
				return cmdline.UsageError{Err: fmt.Errorf("unexpected argument %q: man takes no arguments", x.Args().First())}
			}
			fmt.Fprint(stdout, manPage(x.App))
			return nil
		}},
		{Name: "completion", Hidden: true, Usage: "print a shell completion script", ArgsUsage: "[SHELL]", Action: func(x *cli.Context) error {
			shell := cmp.Or(x.Args().First(), "bash")
			if !slices.Contains(cmdline.Shells, shell) {
				return cmdline.UsageError{Err: fmt.Errorf("unsupported shell %.20q: use one of %s", shell, strings.Join(cmdline.Shells, ", "))}
			}
			fmt.Fprint(stdout, cmdline.Script(shell, "mxshield-agent"))
			return nil
		}},
	}
}

func manPage(app *cli.App) *cmdline.Page {
	p := cmdline.NewProgramPage(app, 8)
	p.Section("SIGNALS")
	p.Item("SIGHUP", "Reload the config. `mxshieldctl manual config` shows which keys a reload applies and which need a restart.")
	p.Item("SIGTERM, SIGINT", "Stop the agent. Existing blocks stay in force until they expire.")
	p.Section("EXIT STATUS")
	for _, code := range []struct{ n, text string }{
		{"0", "The command succeeded, or the agent was stopped by a signal."}, {"1", "An error occurred."}, {"2", "The command line or the config is invalid."},
		{"3", "Another agent is already running."}, {"4", "A required privilege is missing. The error message shows which."},
	} {
		p.Item(code.n, code.text)
	}
	p.Section("FILES")
	p.Item(config.DefaultPath, "The config file. See `mxshield.yaml`(5).")
	p.Item(config.Default().StatePath, "The state file, which keeps blocks, scores and log positions across restarts.")
	p.Item(config.Default().Pins, "The pinned BPF maps and programs, which keep filtering while the agent is stopped.")
	p.Section("SEE ALSO")
	p.Text("`mxshieldctl`(1), `mxshield.yaml`(5). Run `mxshieldctl manual` for the full documentation.")
	return p
}

// flagValues returns the completion candidates for a flag value or argument.
func flagValues(r *cmdline.Request) []cmdline.Value {
	switch r.Wants {
	case "FILE", "FILE...|-":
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
