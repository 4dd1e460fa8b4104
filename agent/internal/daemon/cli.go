package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/cmdline"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// These are the exit codes listed in the package documentation.
const (
	exitOK, exitFailed, exitUsage, exitRunning, exitPermission = 0, 1, 2, 3, 4
)

// run runs the program and returns its exit code. It is separate from Main so that tests can call it.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	terminal := stderr // the replay command needs raw stderr for its progress bar
	stdout, stderr = control.NewTerminalWriter(stdout), control.NewTerminalWriter(stderr)
	app := newApp(stdout, stderr, terminal)
	if len(args) > 1 && args[1] == cmdline.CompleteWord {
		cmdline.Complete(stdout, app, args[2:], flagValues)
		return exitOK
	}
	err := app.RunContext(ctx, operations.rewriteArgs(moveGlobalFlagsFirst(args)))
	if err == nil {
		err = control.OutputError(stdout)
	}
	if err == nil {
		return exitOK
	}

	control.PrintError(stderr, err)
	var usage cmdline.UsageError
	var conf *config.Error
	switch {
	case errors.As(err, &usage), errors.As(err, &conf):
		return exitUsage
	case errors.Is(err, control.ErrRunning), errors.Is(err, store.ErrLocked), errors.Is(err, bpf.ErrInUse):
		return exitRunning
	case errors.Is(err, os.ErrPermission), errors.Is(err, bpf.ErrPermission):
		return exitPermission
	}
	return exitFailed
}

// newApp defines the commands and flags. The terminal argument is stderr without the escaping of control characters.
func newApp(stdout, stderr, terminal io.Writer) *cli.App {
	var (
		level string
		stdin bool
	)
	onUsage := func(_ *cli.Context, err error, _ bool) error { return cmdline.UsageError{Err: err} }
	start := func(x *cli.Context) error {
		if x.NArg() > 0 {
			return unknownCommandError(x)
		}
		file := newConfigFile(x.String("config"), x.IsSet("config"))
		cfg, err := file.loadForStart()
		if err != nil {
			return err
		}
		var min slog.Level
		if err := min.UnmarshalText([]byte(level)); err != nil {
			return cmdline.UsageError{Err: fmt.Errorf("invalid --log-level %.20q: use debug, info, warn or error", level)}
		}
		if stdin {
			cfg.Logs.Inputs = []config.Log{{Stdin: true}}
		}
		return serve(x.Context, cfg, file, newLogger(stderr, min))
	}
	return &cli.App{
		Name: "mxshield-agent", Usage: "read mail logs and block abusive clients with an eBPF filter", Version: control.Version(),
		Description: "Every setting has a default. Run `mxshieldctl manual config` to see all config keys.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "config", Value: config.DefaultPath, Usage: "read the config from `FILE`"},
			&cli.StringFlag{Name: "log-level", Value: "info", Usage: "log messages of `LEVEL` and above: debug, info, warn or error", Destination: &level},
		},
		Writer: stdout, ErrWriter: stderr,
		ExitErrHandler: func(*cli.Context, error) {},
		OnUsageError:   onUsage,
		Action:         start,
		Commands: slices.Concat([]*cli.Command{
			{Name: "run", Usage: "run the agent (the default command)", Action: start, OnUsageError: onUsage, Flags: []cli.Flag{
				&cli.BoolFlag{Name: "stdin", Usage: "read the log from standard input instead of the configured logs", Destination: &stdin},
			}},
		}, operations.commands(stdout, terminal, onUsage), []*cli.Command{
			// The systemd units run the "own" command (change file ownership) and the "hook" command (run a configured
			// program) as root.
			{Name: "own", Hidden: true, Usage: "make the agent's user the owner of the state files and pinned BPF objects", Action: func(x *cli.Context) error {
				return chownAgentFiles(x.String("config"), x.IsSet("config"))
			}},
			{Name: "hook", Hidden: true, Usage: "run a configured hook on behalf of the agent, reading the request from standard input", Action: func(x *cli.Context) error {
				return serveHook(x.Context, os.Stdin, x.String("config"))
			}},
		}, packagingCommands(stdout)),
	}
}

// moveGlobalFlagsFirst moves --config and --log-level before the subcommand, because users also write them after it.
func moveGlobalFlagsFirst(args []string) []string {
	if len(args) == 0 {
		return args
	}
	first := args[:1:1]
	rest := []string(nil)
	for i := 1; i < len(args); i++ {
		name, _, joined := strings.Cut(strings.TrimLeft(args[i], "-"), "=")
		switch {
		case args[i] == "--":
			return slices.Concat(first, rest, args[i:])
		case args[i][:min(1, len(args[i]))] != "-" || name != "config" && name != "log-level":
			rest = append(rest, args[i])
		case joined:
			first = append(first, args[i])
		case i+1 == len(args):
			return append(first, args[i]) // the flag parser then reports the missing value
		default:
			first = append(first, args[i], args[i+1])
			i++
		}
	}
	return append(first, rest...)
}

func unknownCommandError(x *cli.Context) error {
	const choices = "use run, check, replay or help; status and the other commands are in mxshieldctl"
	return cmdline.UsageError{Err: fmt.Errorf("unknown command %q: %s", x.Args().First(), choices)}
}
