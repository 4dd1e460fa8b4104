package daemon

import (
	"cmp"
	"io"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/check"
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
	if c.NArg() > 0 {
		return unknownCommandError(c)
	}

	switch format := c.String("output"); format {
	case "table":
		_, err := inspectConfig(c, stdout)
		return err
	case "json":
		report, checkErr := inspectConfig(c, io.Discard)
		writeErr := report.WriteJSON(stdout, checkErr)
		return cmp.Or(writeErr, checkErr)
	default:
		return usageErrorf("invalid output format %.20q: use table or json", format)
	}
}

// inspectConfig validates the config file. Unless --config-only is set, it also writes the effective settings to table.
func inspectConfig(c *cli.Context, table io.Writer) (check.Report, error) {
	path := c.String("config")
	cfg, err := config.Read(path, c.IsSet("config"))
	if err != nil || c.Bool("config-only") {
		return check.Report{}, err
	}
	return check.Run(c.Context, cfg, path, table)
}
