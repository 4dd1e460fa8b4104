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
				return cmdline.UsageError{Err: fmt.Errorf("man takes no argument: %q", x.Args().First())}
			}
			fmt.Fprint(stdout, manPage(x.App))
			return nil
		}},
		{Name: "completion", Hidden: true, Usage: "print a script that completes commands, flags and values in a shell", ArgsUsage: "[SHELL]", Action: func(x *cli.Context) error {
			shell := cmp.Or(x.Args().First(), "bash")
			if !slices.Contains(cmdline.Shells, shell) {
				return cmdline.UsageError{Err: fmt.Errorf("there is no completion for %.20q; %s", shell, strings.Join(cmdline.Shells, ", "))}
			}
			fmt.Fprint(stdout, cmdline.Script(shell, "mxshield-agent"))
			return nil
		}},
	}
}

func manPage(app *cli.App) *cmdline.Page {
	p := cmdline.NewProgramPage(app, 8)
	p.Section("SIGNALS")
	p.Item("SIGHUP", "Read the config again. It takes over the allows and the DNS lists; the rest waits for a restart.")
	p.Item("SIGTERM, SIGINT", "End. What is blocked stays blocked until its time.")
	p.Section("EXIT STATUS")
	for _, code := range []struct{ n, text string }{
		{"0", "It was stopped by a signal, or the command is done."}, {"1", "It failed."}, {"2", "The command line or the config is wrong."},
		{"3", "Another agent is running."}, {"4", "A permission is missing; the error names it."},
	} {
		p.Item(code.n, code.text)
	}
	p.Section("FILES")
	p.Item(config.DefaultPath, "The config: `mxshield.yaml`(5).")
	p.Item(config.Default().StatePath, "The state file. Blocks, scores and the positions in the logs survive in it.")
	p.Item(config.Default().Pins, "The tables and programs in the kernel, which go on dropping without an agent.")
	p.Section("SEE ALSO")
	p.Text("`mxshieldctl`(1), `mxshield.yaml`(5). `mxshieldctl manual` has more.")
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
