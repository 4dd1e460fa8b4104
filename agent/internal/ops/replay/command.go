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

// Command returns the replay subcommand of mxshield-agent.
func Command(stdout, stderr io.Writer, onUsage cli.OnUsageErrorFunc) *cli.Command {
	var o options
	var format, mta string
	var against stringList
	return &cli.Command{
		Name: "replay", Usage: "say who would have been blocked, when and why, by the old logs of this host or by those in FILE; changes nothing", ArgsUsage: "[FILE...|-]",
		OnUsageError: onUsage,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "events", Usage: "print the events instead, one per line", Destination: &o.printEvents},
			&cli.StringFlag{Name: "output", Aliases: []string{"o"}, Value: "table", Usage: "`FORMAT`: table or json", Destination: &format},
			&cli.StringFlag{Name: "mta", Value: "auto", Usage: "`SERVER` whose lines they are: " + maillog.MTAChoices(), Destination: &mta},
			&cli.IntFlag{Name: "year", Usage: "`Y` of the first line, if timestamps have no year (default: from the file's time; through a pipe, the last twelve months)", Destination: &o.year},
			&cli.BoolFlag{Name: "trust-lists", Usage: "count rejections by DNS lists, although the list may have erred", Destination: &o.trustDNSBLs},
			&cli.BoolFlag{Name: "no-dns", Usage: "do not ask the DNS about those who would be blocked"},
			&cli.GenericFlag{Name: "against", Value: &against, Usage: "compare with `FILE`, a log of fail2ban or another config: who would be blocked, who let in? (several logs: once for each; without FILE: fail2ban's own log)"},
			&cli.GenericFlag{Name: "jail", Value: &o.jails, Usage: "`NAME` of a jail of fail2ban that counts, whatever it is called (default: those with the name of a mail server)"},
		},
		Action: func(x *cli.Context) error {
			o.files, o.startTime = x.Args().Slice(), time.Now()
			switch format {
			case "json":
				o.json = true
			case "table":
			default:
				return cmdline.UsageError{Err: fmt.Errorf("-o %.20q is unknown; table or json", format)}
			}
			var ok bool
			if o.mta, ok = maillog.ParseMTA(mta); !ok {
				return cmdline.UsageError{Err: fmt.Errorf("--mta %.40q is unknown; %s", mta, maillog.MTAChoices())}
			}
			if o.year != 0 && (o.year < 1971 || o.year > 2100) {
				return cmdline.UsageError{Err: fmt.Errorf("--year %d is out of range", o.year)}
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
			r, err := newReplay(cfg, o, os.Stdin, stdout, stderr)
			if err != nil {
				return err
			}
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
		fmt.Fprintf(stderr, "note: you may not read %s: replay uses the defaults, and not this host's traps, allows and weights (sudo does)\n", path)
		return config.Default(), nil
	}
	return cfg, err
}
