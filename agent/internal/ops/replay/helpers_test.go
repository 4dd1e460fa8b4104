package replay

import (
	"context"
	"errors"
	"io"
	"os"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/cmdline"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
)

// These are the exit codes of mxshield-agent for usage and permission errors.
const usageExitCode, permissionExitCode = 2, 4

// runProgram runs the replay command as mxshield-agent does, and returns the exit code.
func runProgram(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	onUsage := func(_ *cli.Context, err error, _ bool) error { return cmdline.UsageError{Err: err} }
	app := &cli.App{
		Flags:          []cli.Flag{&cli.StringFlag{Name: "config", Value: config.DefaultPath}},
		Commands:       []*cli.Command{Command(stdout, stderr, onUsage)},
		OnUsageError:   onUsage,
		Writer:         stdout,
		ErrWriter:      stderr,
		ExitErrHandler: func(*cli.Context, error) {},
	}
	err := app.RunContext(ctx, RewriteArgs(args))
	if err == nil {
		return 0
	}
	control.PrintError(stderr, err)
	var usage cmdline.UsageError
	var conf *config.Error
	switch {
	case errors.As(err, &usage), errors.As(err, &conf):
		return usageExitCode
	case errors.Is(err, os.ErrPermission):
		return permissionExitCode
	}
	return 1
}
