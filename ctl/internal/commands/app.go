package commands

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/cmdline"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// Exit codes, as in the package documentation.
const (
	exitOK, exitFailed, exitUsage, exitNoAgent, exitRefused, exitBlocked = 0, 1, 2, 3, 4, 5
)

// errBlocked is no fault: it is how `why --exit-code` answers.
var errBlocked = errors.New("blocked")

// errNobody ends why after an answer about a name that stands for nobody.
var errNobody = errors.New("nobody has this name")

// usageError is a fault of the command line; newUsageError makes it.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

// newUsageError returns a fault of the command line, with a hint.
func newUsageError(help, format string, args ...any) error {
	return usageError{hint.New(help, format, args...)}
}

// ctl is what every command needs: where it prints, and whom it asks.
type ctl struct {
	*terminal
	*agentClient
	// resolve returns the addresses of a host's name.
	resolve func(ctx context.Context, name string) ([]string, error)
	long    bool // why --long
}

func newCtl(stdout, stderr io.Writer) *ctl {
	to := newTerminal(stdout, stderr)
	return &ctl{terminal: to, agentClient: &agentClient{to: to}, resolve: lookUp}
}

// run is the whole program but for the process: tests call it too.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	c := newCtl(stdout, stderr)
	app := c.app()
	if len(args) > 1 && args[1] == cmdline.CompleteWord {
		cmdline.Complete(c.out, app, args[2:], completions(ctx))
		return exitOK
	}
	ordered, err := flagsFirst(app, args)
	if err == nil {
		err = app.RunContext(ctx, ordered)
	}
	defer c.leave()
	var health healthExit
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, &health):
		return int(health)
	case errors.Is(err, errBlocked):
		return exitBlocked
	case errors.Is(err, errNobody):
		return exitUsage
	}
	control.PrintError(stderr, err)
	var usage usageError
	var answer *control.Error
	switch {
	case slices.Contains(args, "status") && slices.Contains(args, "--check"): // to a monitoring system, exitUsage would mean CRITICAL
		return int(control.HealthUnknown)
	case errors.As(err, &usage):
		return exitUsage
	case errors.Is(err, control.ErrUnreachable):
		c.tellDropped(err)
		return exitNoAgent
	case errors.As(err, &answer) && (answer.Status == http.StatusConflict || answer.Status == http.StatusForbidden):
		return exitRefused
	case errors.As(err, &answer) && answer.Status == http.StatusBadRequest:
		return exitUsage
	}
	return exitFailed
}

func (c *ctl) app() *cli.App {
	output := &cli.StringFlag{Name: "output", Aliases: []string{"o"}, Value: "table", Usage: "`FORMAT`: table or json"}
	app := &cli.App{
		Name:            "mxshieldctl",
		Usage:           "list, explain and undo the blocks of mxshield",
		Version:         control.Version(),
		HideHelpCommand: false,
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: "socket", Value: control.DefaultSocket, Usage: "control socket of the agent, a `FILE`", EnvVars: []string{"MXSHIELD_SOCKET"}},
			&cli.DurationFlag{Name: "timeout", Value: 30 * time.Second, Usage: "`D`: how long to wait for the agent"},
			output,
		}, globalPlaces()...),
		Writer: c.out, ErrWriter: c.err,
		EnableBashCompletion: true,
		ExitErrHandler:       func(*cli.Context, error) {}, // exits stand in main alone
		OnUsageError: func(x *cli.Context, err error, _ bool) error {
			return usageError{hint.Add(err, helpOf(x))}
		},
		Before: func(x *cli.Context) error {
			c.socket = socketFor(x)
			c.client, c.waits = control.NewClient(c.socket, x.Duration("timeout")), x.IsSet("timeout")
			return nil
		},
		Action: func(x *cli.Context) error {
			if x.NArg() > 0 {
				return noCommand(x, x.App.Commands)
			}
			return cli.ShowAppHelp(x)
		},
		Commands: slices.Concat(
			statusCommands(c), listCommands(c), []*cli.Command{whyCommand(c)}, lookupCommands(c), topCommands(c), []*cli.Command{watchCommand(c)},
			blockCommands(c), allowCommands(c), feedCommands(c), []*cli.Command{fail2banCommand(c)},
			accountCommands(c), complainCommands(c), []*cli.Command{reportCommand(c)}, notifyCommands(c), transferCommands(c),
			clusterCommands(c), rescueCommands(c), webCommands(c), manualCommands(c), shellCommands(c),
		),
	}
	for _, cmd := range app.Commands {
		c.prepare(app, cmd, output)
	}
	return app
}

// prepare gives a command the output flag, so that it may stand behind the command's name too.
func (c *ctl) prepare(app *cli.App, cmd *cli.Command, output cli.Flag) {
	cmd.OnUsageError = app.OnUsageError
	for _, sub := range cmd.Subcommands {
		c.prepare(app, sub, output)
	}
	if cmd.Action == nil {
		cmd.Action = func(x *cli.Context) error {
			if x.NArg() > 0 {
				return noCommand(x, cmd.Subcommands)
			}
			return cli.ShowSubcommandHelp(x)
		}
		return
	}
	cmd.Flags = append(cmd.Flags, output)
	if !slices.ContainsFunc(cmd.Flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), "pins") }) {
		for _, f := range places() { // the program's own help shows them
			f.(*cli.StringFlag).Hidden = true
			cmd.Flags = append(cmd.Flags, f)
		}
	}
	act := cmd.Action
	cmd.Action = func(x *cli.Context) error {
		c.pins, c.stateDir = given(x, "pins"), given(x, "state-dir")
		format := given(x, "output")
		switch format {
		case "json":
			c.json = true
		case "table":
		default:
			return newUsageError("table or json", "-o %.20q is unknown", format)
		}
		return act(x)
	}
}

// flagsFirst moves flags in front of the arguments of their command: people write `block 192.0.2.7 --for 3h`, and
// the library stops looking for flags at the first argument. What follows `--` stays as it is.
func flagsFirst(app *cli.App, args []string) ([]string, error) {
	if len(args) == 0 || args[len(args)-1] == "--generate-bash-completion" { // which must stay the last
		return args, nil
	}
	out := []string{args[0]}
	flags, commands, group := app.Flags, app.Commands, true // a group has commands and takes no arguments
	var held []string                                       // arguments of the command at hand
	for i := 1; i < len(args); i++ {
		a := args[i]
		switch {
		case a == "--":
			return append(append(out, held...), args[i:]...), nil
		case len(a) > 1 && a[0] == '-':
			out = append(out, a)
			name, _, joined := strings.Cut(strings.TrimLeft(a, "-"), "=")
			if takesValue(flags, name) && !joined {
				if i+1 == len(args) {
					return nil, newUsageError("--help behind a command shows its flags", "flag %s needs a value", a)
				}
				i++
				out = append(out, args[i])
			}
		default:
			if cmd := find(commands, a); cmd != nil && len(held) == 0 {
				out = append(out, a)
				flags, commands, group = cmd.Flags, cmd.Subcommands, len(cmd.Subcommands) > 0 && cmd.ArgsUsage == ""
				continue
			}
			if len(held) == 0 && group {
				return append(append(out, "--"), args[i:]...), nil // no command: noCommand gets what is behind it too, flags and all
			}
			held = append(held, a)
		}
	}
	return append(out, held...), nil
}

func find(list []*cli.Command, name string) *cli.Command {
	for _, cmd := range list {
		if cmd.HasName(name) {
			return cmd
		}
	}
	return nil
}

func takesValue(flags []cli.Flag, name string) bool {
	for _, f := range flags {
		if slices.Contains(f.Names(), name) {
			d, ok := f.(cli.DocGenerationFlag)
			return ok && d.TakesValue()
		}
	}
	return false
}

// args checks the number of arguments of a command.
func args(x *cli.Context, min, max int, form string) error {
	if n := x.NArg(); n < min || max >= 0 && n > max {
		return newUsageError(helpOf(x), "usage: mxshieldctl %s", form)
	}
	return nil
}
