package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/lib/cmdline"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/textwrap"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

const columnHelp = "" +
	"Replay reads each FILE, or this host's mail logs if none is given. It changes nothing.\n" +
	"The table has one row for each client or network that would have been blocked.\n" +
	"The time, cause and reason are those of its first block. PORTS shows the ports that would have been closed.\n" +
	"PREVENTED counts the later offences that its blocks would have stopped.\n" +
	"If a client also delivered mail or logged in, REASON compares that with its offences.\n" +
	"On a terminal, the clients that may be legitimate come first.\n" +
	"With -o json, each block is listed."

// Command returns the replay subcommand of mxshield-agent.
func Command(stdout, stderr io.Writer, onUsage cli.OnUsageErrorFunc) *cli.Command {
	var opts options
	return &cli.Command{
		Name:         "replay",
		Usage:        "show which clients in existing logs would have been blocked",
		ArgsUsage:    "[FILE...|-]",
		Description:  columnHelp,
		OnUsageError: onUsage,
		Flags:        opts.flags(),
		Action:       func(c *cli.Context) error { return runCommand(c, opts, stdout, stderr) },
	}
}

// runCommand gathers the config, the logs and the settings of the host, and runs a replay or a comparison.
func runCommand(c *cli.Context, opts options, stdout, stderr io.Writer) error {
	ctx := c.Context
	opts.startTime = time.Now()
	opts.termWidth = textwrap.Columns(stdout)
	if err := opts.parseFlags(c); err != nil {
		return err
	}

	configPath := c.String("config")
	cfg, err := loadConfig(configPath, c.IsSet("config"), stderr)
	if err != nil {
		return err
	}

	opts.hasAgent = hasState(cfg.StatePath)
	if len(opts.files) == 0 {
		if err := opts.discoverLogs(ctx, cfg, stderr); err != nil {
			return err
		}
	}

	// The mail server's settings and the DNS only provide exemptions from blocks, which --events does not show.
	if !opts.printEvents {
		opts.readMailServerSettings(ctx, cfg, stderr)
	}
	if !opts.printEvents && !c.Bool("no-dns") {
		opts.resolver, err = resolve.New(resolve.Options{Servers: cfg.DNS.Resolvers})
		if err != nil {
			return err
		}
		defer opts.resolver.Close()
	}

	defer tuneGC()()
	if len(opts.against) > 0 {
		return replayAgainst(ctx, cfg, configName(configPath), opts, stdout, stderr)
	}
	return newReplay(cfg, opts, os.Stdin, stdout, stderr).run(ctx)
}

// flags returns the flags of the command. Those that need no validation store their values in opts.
func (opts *options) flags() []cli.Flag {
	return []cli.Flag{
		&cli.BoolFlag{
			Name:        "events",
			Usage:       "print the parsed events, one per line, instead of the blocks",
			Destination: &opts.printEvents,
		},
		&cli.StringFlag{
			Name:    "output",
			Aliases: []string{"o"},
			Value:   "table",
			Usage:   "print the results in `FORMAT`: table or json",
		},
		&cli.StringFlag{
			Name:  "mta",
			Value: "auto",
			Usage: "parse the logs as written by `SERVER`: " + maillog.MTAChoices(),
		},
		&cli.IntFlag{
			Name:        "year",
			Usage:       "assume that the first line is from `YEAR` if timestamps have no year",
			DefaultText: "inferred from the file's modification time; for a pipe, the last twelve months",
			Destination: &opts.year,
		},
		&cli.BoolFlag{
			Name:        "trust-lists",
			Usage:       "assume that the DNSBL rejections in the log were correct",
			Destination: &opts.trustDNSBLs,
		},
		&cli.BoolFlag{
			Name:  "no-dns",
			Usage: "skip the DNS lookups that could exempt a client from a block",
		},
		&cli.GenericFlag{
			Name:  "against",
			Value: &opts.against,
			Usage: "compare the blocks with `FILE`, a fail2ban log or another config " +
				"(repeat the flag for several logs; without FILE, use this host's fail2ban log)",
		},
		&cli.GenericFlag{
			Name:  "jail",
			Value: &opts.jails,
			Usage: "count the bans of the fail2ban jail `NAME` (default: jails with mail-related names)",
		},
	}
}

// stringList is the value of a flag that can be repeated.
type stringList []string

func (l *stringList) Set(s string) error {
	if s == "" {
		return errors.New("the value must not be empty")
	}
	*l = append(*l, s)
	return nil
}

func (l *stringList) String() string { return strings.Join(*l, " ") }

// parseFlags validates the command line and stores the rest of it in opts.
func (opts *options) parseFlags(c *cli.Context) error {
	opts.files = c.Args().Slice()

	format := c.String("output")
	if format != "table" && format != "json" {
		return usageErrorf("unknown output format %.20q: expected table or json", format)
	}
	opts.json = format == "json"

	mta, ok := maillog.ParseMTA(c.String("mta"))
	if !ok {
		return usageErrorf("unknown --mta value %.40q: expected %s", c.String("mta"), maillog.MTAChoices())
	}
	opts.mta = mta

	if opts.year != 0 && (opts.year < 1971 || opts.year > 2100) {
		return usageErrorf("--year %d is out of range (1971 to 2100)", opts.year)
	}
	return nil
}

func usageErrorf(format string, args ...any) error {
	return cmdline.UsageError{Err: fmt.Errorf(format, args...)}
}

// exitOnCancel makes the process exit when ctx is canceled, unless stopExit has been called. A replay changes nothing,
// so it is safe to exit at any point, even while waiting for standard input. The caller calls stopExit after the last
// line, so that a signal then only cancels the DNS lookups and the result is still printed.
func exitOnCancel(ctx context.Context) (stopExit func() bool) {
	return context.AfterFunc(ctx, func() { os.Exit(1) })
}
