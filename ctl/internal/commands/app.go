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

// These are the exit codes of mxshieldctl. The package documentation describes them.
const (
	exitOK, exitFailed, exitUsage, exitNoAgent, exitRefused, exitBlocked = 0, 1, 2, 3, 4, 5
)

// errBlocked makes `why --exit-code` exit with exitBlocked. It does not indicate a failure.
var errBlocked = errors.New("blocked")

// errUnknownSenderName makes the why command exit with exitUsage after it has reported that a name matches no sender.
var errUnknownSenderName = errors.New("unknown sender name")

// usageError reports an invalid command line.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

// newUsageError returns a usageError with a formatted message. The help argument is shown to the user as a hint.
func newUsageError(help, format string, args ...any) error {
	return usageError{hint.New(help, format, args...)}
}

// ctl holds what every command needs: the output terminal and the client for the agent.
type ctl struct {
	*terminal
	*agentClient
	// resolve returns the IP addresses of a host name.
	resolve    func(ctx context.Context, name string) ([]string, error)
	longOutput bool // whether the why command was run with --long
}

func newCtl(stdout, stderr io.Writer) *ctl {
	to := newTerminal(stdout, stderr)
	return &ctl{terminal: to, agentClient: &agentClient{term: to}, resolve: lookupHost}
}

// run executes the command line in args and returns the exit code. It does not exit the process, so tests can call it.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	c := newCtl(stdout, stderr)
	app := c.newApp()
	if len(args) > 1 && args[1] == cmdline.CompleteWord {
		cmdline.Complete(c.out, app, args[2:], newCompleter(ctx))
		return exitOK
	}
	ordered, err := moveFlagsBeforeArgs(app, args)
	if err == nil {
		err = app.RunContext(ctx, ordered)
	}
	defer c.closeFallback()

	code, isResult := resultCode(err)
	isHealthCheck := errors.As(err, new(healthExitError)) || slices.Contains(args, "status") && slices.Contains(args, "--check")
	if isResult {
		err = control.OutputError(c.out)
	}
	if err == nil {
		return code
	}

	control.PrintError(stderr, err)
	var usage usageError
	switch {
	// Monitoring systems interpret exit code 2 (exitUsage) as CRITICAL, so a failed `status --check` exits with
	// UNKNOWN.
	case isHealthCheck:
		return int(control.HealthUnknown)
	case errors.As(err, &usage):
		return exitUsage
	case errors.Is(err, control.ErrUnreachable):
		c.printStillDroppedCount(err)
		return exitNoAgent
	case statusOf(err) == http.StatusConflict, statusOf(err) == http.StatusForbidden:
		return exitRefused
	case statusOf(err) == http.StatusBadRequest:
		return exitUsage
	}
	return exitFailed
}

// resultCode returns the exit code of a command that has printed its result. It returns false if err is a failure.
func resultCode(err error) (code int, ok bool) {
	var health healthExitError
	switch {
	case errors.As(err, &health):
		return int(health), true
	case errors.Is(err, errBlocked):
		return exitBlocked, true
	case errors.Is(err, errUnknownSenderName):
		return exitUsage, true
	}
	return exitOK, err == nil
}

func (c *ctl) newApp() *cli.App {
	output := &cli.StringFlag{
		Name:    "output",
		Aliases: []string{"o"},
		Value:   "table",
		Usage:   "print output as `FORMAT`: table or json",
	}
	app := &cli.App{
		Name:            "mxshieldctl",
		Usage:           "inspect and control the mxshield agent",
		Version:         control.Version(),
		HideHelpCommand: false,
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: "socket", Value: control.DefaultSocket, Usage: "connect to the agent's control socket at `FILE`", EnvVars: []string{"MXSHIELD_SOCKET"}},
			&cli.DurationFlag{Name: "timeout", Value: 30 * time.Second, Usage: "wait up to `DURATION` for the agent to respond"},
			output,
		}, globalLocationFlags()...),
		Writer: c.out, ErrWriter: c.err,
		EnableBashCompletion: true,
		ExitErrHandler:       func(*cli.Context, error) {}, // Only Main exits the process.
		OnUsageError: func(x *cli.Context, err error, _ bool) error {
			return usageError{hint.Add(err, helpHint(x))}
		},
		Before: func(x *cli.Context) error {
			c.socket = selectControlSocket(x)
			c.client, c.explicitTimeout = control.NewClient(c.socket, x.Duration("timeout")), x.IsSet("timeout")
			return nil
		},
		Action: func(x *cli.Context) error {
			if x.NArg() > 0 {
				return unknownCommandError(x, x.App.Commands)
			}
			return cli.ShowAppHelp(x)
		},
		Commands: slices.Concat(
			statusCommands(c), listCommands(c), []*cli.Command{whyCommand(c)}, lookupCommands(c), topCommands(c), []*cli.Command{summaryCommand(c), watchCommand(c)},
			blockCommands(c), allowCommands(c), feedCommands(c), []*cli.Command{fail2banCommand(c)},
			accountCommands(c), complainCommands(c), []*cli.Command{abuseReportCommand(c)}, notifyCommands(c), exportImportCommands(c),
			clusterCommands(c), onOffCommands(c), webCommands(c), manualCommands(c), shellCommands(c),
		),
	}
	for _, cmd := range app.Commands {
		cmd.Category = commandCategory(cmd.Name)
		c.addCommonFlags(app, cmd, output)
	}
	return app
}

// commandCategory returns the heading under which the help lists a command, or "" for the commands that precede the
// first heading. The cli library sorts the headings alphabetically.
func commandCategory(name string) string {
	switch name {
	case "status", "list", "why", "top", "summary", "block", "unblock", "allow", "off", "on":
		return "Basic commands"
	case "peers", "origin", "cluster":
		return "Cluster"
	case "lookup", "reputation", "feed":
		return "DNSBLs and feeds"
	case "watch", "fail2ban", "notify", "web", "export", "import":
		return "Integrations"
	case "accounts", "complain", "report":
		return "Spam and abuse"
	}
	return ""
}

// addCommonFlags adds the output, pins and state-dir flags to cmd and its subcommands, so that they are also accepted
// after the command name. It also installs the handlers for usage errors.
func (c *ctl) addCommonFlags(app *cli.App, cmd *cli.Command, output cli.Flag) {
	cmd.OnUsageError = app.OnUsageError
	for _, f := range cmd.Flags {
		if b, ok := f.(*cli.BoolFlag); ok {
			b.DisableDefaultText = true // Omit "(default: false)" from the help.
		}
	}
	for _, sub := range cmd.Subcommands {
		c.addCommonFlags(app, sub, output)
	}
	if cmd.Action == nil {
		cmd.Action = func(x *cli.Context) error {
			if x.NArg() > 0 {
				return unknownCommandError(x, cmd.Subcommands)
			}
			return cli.ShowSubcommandHelp(x)
		}
		return
	}
	cmd.Flags = append(cmd.Flags, output)
	if !slices.ContainsFunc(cmd.Flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), "pins") }) {
		for _, f := range locationFlags() { // Hide these flags, because the top-level help already lists them.
			f.(*cli.StringFlag).Hidden = true
			cmd.Flags = append(cmd.Flags, f)
		}
	}
	act := cmd.Action
	cmd.Action = func(x *cli.Context) error {
		c.pins, c.stateDir = inheritedFlag(x, "pins"), inheritedFlag(x, "state-dir")
		format := inheritedFlag(x, "output")
		switch format {
		case "json":
			c.jsonMode = true
		case "table":
		default:
			return newUsageError("use table or json", "unknown output format %.20q", format)
		}
		return act(x)
	}
}

// moveFlagsBeforeArgs moves the flags of a command before its positional arguments. Users write `block 192.0.2.7 --for
// 3h`, but the cli library stops parsing flags at the first argument. Arguments after `--` are not reordered. For the
// manual command, an unknown flag is an argument, so that `manual --log-level` searches for that text.
func moveFlagsBeforeArgs(app *cli.App, args []string) ([]string, error) {
	if len(args) == 0 || args[len(args)-1] == "--generate-bash-completion" { // The cli library needs this flag last.
		return args, nil
	}
	out := []string{args[0]}
	// The group variable is true while the current command has only subcommands and takes no arguments.
	flags := app.Flags
	commands := app.Commands
	group := true
	var positional []string // positional arguments of the current command
	searching := false      // whether the current command is manual
	for i := 1; i < len(args); i++ {
		a := args[i]
		switch {
		case a == "--" && searching:
			return slices.Concat(out, []string{"--"}, positional, args[i+1:]), nil
		case a == "--":
			return append(append(out, positional...), args[i:]...), nil
		case searching && !isCompleteFlag(flags, args[i:]):
			positional = append(positional, a)
		case len(a) > 1 && a[0] == '-':
			out = append(out, a)
			name, _, joined := strings.Cut(strings.TrimLeft(a, "-"), "=")
			if takesValue(flags, name) && !joined {
				if i+1 == len(args) {
					return nil, newUsageError("add --help to the command to list its flags", "flag %s requires a value", a)
				}
				i++
				out = append(out, args[i])
			}
		default:
			if cmd := findCommand(commands, a); cmd != nil && len(positional) == 0 {
				out = append(out, a)
				flags = cmd.Flags
				commands = cmd.Subcommands
				group = len(cmd.Subcommands) > 0 && cmd.ArgsUsage == ""
				searching = cmd.Name == "manual"
				continue
			}
			if len(positional) == 0 && group {
				// The command is unknown. Pass the rest of the line, including flags, to unknownCommandError.
				return append(append(out, "--"), args[i:]...), nil
			}
			positional = append(positional, a)
		}
	}
	if searching && (slices.Contains(out, "--help") || slices.Contains(out, "-h")) {
		return out, nil // The cli library would treat an argument as a help topic.
	}
	if searching && len(positional) > 0 {
		out = append(out, "--")
	}
	return append(out, positional...), nil
}

// isCompleteFlag reports whether args starts with the help flag or one of flags, including any value that it requires.
func isCompleteFlag(flags []cli.Flag, args []string) bool {
	if !strings.HasPrefix(args[0], "-") {
		return false
	}
	name, _, joined := strings.Cut(strings.TrimLeft(args[0], "-"), "=")
	if takesValue(flags, name) {
		return joined || len(args) > 1
	}
	hasName := func(f cli.Flag) bool { return slices.Contains(f.Names(), name) }
	return hasName(cli.HelpFlag) || slices.ContainsFunc(flags, hasName)
}

func findCommand(list []*cli.Command, name string) *cli.Command {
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

// checkArgCount returns a usage error unless the command has between min and max arguments. A negative max means no
// limit.
func checkArgCount(x *cli.Context, min, max int, synopsis string) error {
	if n := x.NArg(); n < min || max >= 0 && n > max {
		return newUsageError(helpHint(x), "usage: mxshieldctl %s", synopsis)
	}
	return nil
}

// withArgs returns an action that checks the number of arguments with checkArgCount and then calls action.
func withArgs(min, max int, synopsis string, action cli.ActionFunc) cli.ActionFunc {
	return func(x *cli.Context) error {
		if err := checkArgCount(x, min, max, synopsis); err != nil {
			return err
		}
		return action(x)
	}
}
