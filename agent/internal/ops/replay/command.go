package replay

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/cmdline"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const columnHelp = `The table has one row for each block. PORTS shows the ports that the block closes. BLOCKED AFTER is the time
from the client's first penalized event to the block. LINES SAVED counts the later penalized events that the
block would have prevented. ACCEPTED and LOGINS count the client's accepted messages and successful logins;
if they are not 0, check for a false positive.`

// Command returns the replay subcommand of mxshield-agent.
func Command(stdout, stderr io.Writer, onUsage cli.OnUsageErrorFunc) *cli.Command {
	var o options
	var format, mta string
	var against stringList
	return &cli.Command{
		Name:         "replay",
		Usage:        "show which clients would have been blocked, based on this host's existing logs or on FILE; changes nothing",
		ArgsUsage:    "[FILE...|-]",
		Description:  columnHelp,
		OnUsageError: onUsage,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "events", Usage: "print the parsed events, one per line, instead of the blocks", Destination: &o.printEvents},
			&cli.StringFlag{Name: "output", Aliases: []string{"o"}, Value: "table", Usage: "print the results in `FORMAT`: table or json", Destination: &format},
			&cli.StringFlag{Name: "mta", Value: "auto", Usage: "parse the logs as written by `SERVER`: " + maillog.MTAChoices(), Destination: &mta},
			&cli.IntFlag{Name: "year", Usage: "assume that the first line is from `YEAR` if timestamps have no year", DefaultText: "inferred from the file's modification time; for a pipe, the last twelve months", Destination: &o.year},
			&cli.BoolFlag{Name: "trust-lists", Usage: "take each DNSBL rejection in the log as confirmed by the list", Destination: &o.trustDNSBLs},
			&cli.BoolFlag{Name: "no-dns", Usage: "skip the DNS lookups that could exempt a client from a block"},
			&cli.GenericFlag{Name: "against", Value: &against, Usage: "compare the blocks with `FILE`, a fail2ban log or another config (repeat the flag for several logs; without FILE, use this host's fail2ban log)"},
			&cli.GenericFlag{Name: "jail", Value: &o.jails, Usage: "count the bans of the fail2ban jail `NAME` (default: jails with mail-related names)"},
		},
		Action: func(x *cli.Context) error {
			o.files = x.Args().Slice()
			o.startTime = time.Now()
			switch format {
			case "json":
				o.json = true
			case "table":
			default:
				return cmdline.UsageError{Err: fmt.Errorf("unknown output format %.20q: expected table or json", format)}
			}
			var ok bool
			if o.mta, ok = maillog.ParseMTA(mta); !ok {
				return cmdline.UsageError{Err: fmt.Errorf("unknown --mta value %.40q: expected %s", mta, maillog.MTAChoices())}
			}
			if o.year != 0 && (o.year < 1971 || o.year > 2100) {
				return cmdline.UsageError{Err: fmt.Errorf("--year %d is out of range (1971 to 2100)", o.year)}
			}
			cfg, err := loadConfig(x.String("config"), x.IsSet("config"), stderr)
			if err != nil {
				return err
			}
			if len(o.files) == 0 {
				if err := o.discoverLogs(x.Context, cfg, stderr); err != nil {
					return err
				}
			}
			end, err := o.prepareLookups(x.Context, cfg, x.Bool("no-dns"), stderr)
			if err != nil {
				return err
			}
			defer end()
			if len(against) > 0 {
				return replayAgainst(x.Context, cfg, configName(x.String("config")), o, against, os.Stdin, stdout, stderr)
			}
			r := newReplay(cfg, o, os.Stdin, stdout, stderr)
			return r.run(x.Context)
		},
	}
}

// loadConfig returns the config for a replay. Unprivileged users may run a replay, but cannot read the host's config,
// which is restricted because it lists the spamtraps. If the default config file is unreadable, loadConfig therefore
// returns the built-in defaults.
func loadConfig(path string, named bool, stderr io.Writer) (*config.Config, error) {
	cfg, err := config.Read(path, named)
	if !named && errors.Is(err, os.ErrPermission) {
		fmt.Fprintf(stderr, "note: no permission to read %s; using the defaults instead of this host's spamtraps, allowlist and weights (run with sudo to use them)\n", path)
		return config.Default(), nil
	}
	return cfg, err
}
