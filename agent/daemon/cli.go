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

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/cmdline"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/textwrap"
	"github.com/mxshield/mxshield/agent/replay"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/bpf"
)

// These are the exit codes of the program.
const (
	exitOK         = 0
	exitFailed     = 1
	exitUsage      = 2 // the command line or the config is invalid
	exitRunning    = 3 // another agent is running
	exitPermission = 4
)

// runProgram runs the program and returns its exit code. It is separate from Main so that tests can call it.
func runProgram(ctx context.Context, args []string, stdout, stderr io.Writer, handleHang hangHandler) int {
	// Output may quote log lines, so control characters in it are escaped. Only the progress bar of the replay command
	// needs them.
	rawStderr := stderr
	stdout = control.NewTerminalWriter(stdout)
	stderr = control.NewTerminalWriter(stderr)
	app := newApp(stdout, stderr, rawStderr, handleHang)

	if len(args) > 1 && args[1] == cmdline.CompleteWord {
		cmdline.Complete(stdout, app, args[2:], flagValues)
		return exitOK
	}

	// The cli library writes its help in fragments, so collect it before it is wrapped.
	var help strings.Builder
	app.Writer = &help

	args = replay.RewriteArgs(moveGlobalFlagsFirst(args))
	err := app.RunContext(ctx, args)
	if help.Len() > 0 {
		textwrap.Print(stdout, help.String())
	}
	if err == nil {
		err = control.OutputError(stdout) // a failed write, such as to a full disk, is a failure too
	}
	if err == nil {
		return exitOK
	}

	control.PrintError(stderr, err)
	return exitCodeOf(err)
}

// exitCodeOf returns the exit code for an error.
func exitCodeOf(err error) int {
	var usageErr cmdline.UsageError
	var configErr *config.Error
	switch {
	case errors.As(err, &usageErr), errors.As(err, &configErr):
		return exitUsage
	case errors.Is(err, control.ErrRunning), errors.Is(err, store.ErrLocked), errors.Is(err, bpf.ErrInUse):
		return exitRunning
	case isPermissionError(err):
		return exitPermission
	}
	return exitFailed
}

// newApp defines the commands and flags. rawStderr is stderr without the escaping of control characters.
func newApp(stdout, stderr, rawStderr io.Writer, handleHang hangHandler) *cli.App {
	start := func(c *cli.Context) error { return suggestSeparateAgent(runAgent(c, stderr, handleHang)) }
	runCommand := &cli.Command{
		Name:  "run",
		Usage: "run the agent (the default command)",
		Description: "Flags override the config, also after a reload. " +
			"With --dir, the agent reads a config only if --config names one.\n" +
			"Next to an installed agent, use --dir and --dry-run, which need no privileges.\n" +
			"Without --dry-run, its filter and the mount DIR/bpf stay until `mxshieldctl --dir DIR off --purge`.",
		Flags: []cli.Flag{
			&cli.StringSliceFlag{Name: "log", Usage: "follow `FILE` instead of the configured logs (repeatable)"},
			&cli.StringSliceFlag{Name: "interface", Usage: "protect the interface `NAME` (repeatable)"},
			&cli.BoolFlag{Name: "dry-run", Usage: "record blocks, but drop no packets"},
			&cli.StringFlag{Name: "dir", Usage: "keep the state, sockets and pins in `DIR`"},
			&cli.BoolFlag{Name: "stdin", Usage: "read the log from standard input instead of the configured logs"},
		},
		OnUsageError: onUsageError,
		Action:       start,
	}

	return &cli.App{
		Name:        "mxshield-agent",
		Usage:       "read mail logs and block abusive clients with an eBPF filter",
		Version:     control.Version(),
		Description: "Every setting has a default. Run `mxshieldctl manual config` to see all config keys.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "config", Value: config.DefaultPath, Usage: "read the config from `FILE`"},
			&cli.StringFlag{
				Name:  "log-level",
				Value: "info",
				Usage: "log messages of `LEVEL` and above: debug, info, warn or error",
			},
		},
		Commands: slices.Concat(
			[]*cli.Command{runCommand, checkCommand(stdout), replay.Command(stdout, rawStderr, onUsageError)},
			privilegedCommands(),
			packagingCommands(stdout),
		),
		Action:         start,
		OnUsageError:   onGlobalUsageError,
		ExitErrHandler: func(*cli.Context, error) {}, // by default, the library would exit the process
		ErrWriter:      stderr,

		DisableSliceFlagSeparator: true, // a file name may contain a comma
	}
}

// runAgent implements the run command.
func runAgent(c *cli.Context, stderr io.Writer, handleHang hangHandler) error {
	if c.NArg() > 0 {
		return unknownCommandError(c)
	}

	file, err := configFileForRun(c)
	if err != nil {
		return err
	}
	cfg, err := file.loadForStart()
	if err != nil {
		return err
	}

	var level slog.Level
	levelName := c.String("log-level")
	if err := level.UnmarshalText([]byte(levelName)); err != nil {
		return usageErrorf("invalid --log-level %.20q: use debug, info, warn or error", levelName)
	}
	log := newLogger(stderr, level)
	onHang := func() { handleHang(log, file.path) }

	// A service may have flags too, but never needs a separate directory.
	isInstalled := !startsFromFlags(c) || isUnattended() && !c.IsSet("dir")
	if isInstalled {
		_ = os.Remove(flagsMarker(cfg)) // it rarely exists
		return serve(c.Context, cfg, file, log, func() {}, onHang)
	}

	if err := avoidInstalledAgent(cfg); err != nil {
		return err
	}
	ctx, stop := stopWithTerminal(c.Context)
	defer stop()
	defer printRemainingFilter(stderr, cfg, file.flags.Dir)
	return serve(ctx, cfg, file, log, func() { printInstructions(stderr, cfg, file.flags.Dir) }, onHang)
}

// suggestSeparateAgent extends the hint of an error that is due to missing privileges or to another agent.
func suggestSeparateAgent(err error) error {
	if !isPermissionError(err) && exitCodeOf(err) != exitRunning {
		return err
	}
	return &hint.Error{Err: err, Hint: strings.TrimPrefix(hint.Of(err)+"; "+separateAgentHint, "; ")}
}

func isPermissionError(err error) bool {
	return errors.Is(err, os.ErrPermission) || errors.Is(err, bpf.ErrPermission)
}

// moveGlobalFlagsFirst moves --config and --log-level before the subcommand. The flag parser accepts them only there,
// but users also write them after it. For example, "check --config x.yaml" becomes "--config x.yaml check".
func moveGlobalFlagsFirst(args []string) []string {
	if len(args) == 0 {
		return args
	}

	first := []string{args[0]} // the program's name and the global flags
	var rest []string
	for i := 1; i < len(args); i++ {
		arg := args[i]
		name, _, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		isGlobalFlag := strings.HasPrefix(arg, "-") && (name == "config" || name == "log-level")

		switch {
		case arg == "--": // the end of the flags
			return slices.Concat(first, rest, args[i:])
		case !isGlobalFlag:
			rest = append(rest, arg)
		case hasValue: // --config=FILE
			first = append(first, arg)
		case i+1 < len(args): // --config FILE
			i++
			first = append(first, arg, args[i])
		default:
			// The value is missing. Omit the other arguments, so that the flag parser does not take one for it.
			return append(first, arg)
		}
	}
	return append(first, rest...)
}

// onUsageError marks an error of the flag parser, so that the program exits with exitUsage.
func onUsageError(_ *cli.Context, err error, _ bool) error { return cmdline.UsageError{Err: err} }

// onGlobalUsageError is like onUsageError, for the flags before the command.
func onGlobalUsageError(_ *cli.Context, err error, _ bool) error {
	return cmdline.UsageError{Err: hint.Add(err, "a command's flags follow its name: `mxshield-agent run --dry-run`")}
}

func unknownCommandError(c *cli.Context) error {
	switch arg := shellWord(c.Args().First()); c.Command.Name {
	case "run":
		return usageErrorf("run takes no arguments: to follow a log, use --log %s", arg)
	case "check":
		return usageErrorf("check takes no arguments: to check a config file, use --config %s", arg)
	}

	const choices = "use run, check, replay or help; status and the other commands are in mxshieldctl"
	return usageErrorf("unknown command %q: %s", c.Args().First(), choices)
}

func usageErrorf(format string, args ...any) error {
	return cmdline.UsageError{Err: fmt.Errorf(format, args...)}
}
