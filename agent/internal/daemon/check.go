package daemon

import (
	"io"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/ops/check"
)

// checkCommand returns the definition of the check command.
func checkCommand(stdout io.Writer) *cli.Command {
	return &cli.Command{
		Name:  "check",
		Usage: "validate the config and show the effective settings, without changing anything",
		Flags: []cli.Flag{
			&cli.BoolFlag{
				Name:  "config-only",
				Usage: "validate only the config file, and print nothing if it is valid",
			},
			&cli.StringFlag{
				Name:    "output",
				Aliases: []string{"o"},
				Value:   "table",
				Usage:   "print the result as `FORMAT`: table or json",
			},
		},
		OnUsageError: onUsageError,
		Action:       func(c *cli.Context) error { return runCheck(c, stdout) },
	}
}

// runCheck implements the check command. With --output json, a problem in the config is both part of the JSON and the
// returned error.
func runCheck(c *cli.Context, stdout io.Writer) error {
	tableOutput := stdout
	format := c.String("output")
	switch {
	case c.NArg() > 0:
		return unknownCommandError(c)
	case format == "json":
		tableOutput = io.Discard
	case format != "table":
		return usageErrorf("invalid output format %.20q: use table or json", format)
	}

	var report check.Report
	cfg, err := config.Read(c.String("config"), c.IsSet("config"))
	if err == nil && !c.Bool("config-only") {
		report, err = check.Run(c.Context, cfg, c.String("config"), tableOutput)
	}

	if format == "json" {
		if writeErr := report.WriteJSON(stdout, err); writeErr != nil {
			return writeErr
		}
	}
	return err
}
