// Package replay runs old mail logs through the decision engine of the live agent, and reports which
// sources would have been blocked, when and why. It changes nothing on the host.
//
// The files follow the data:
//
//	command.go   defines the command and gathers the config and the logs
//	read.go      reads the logs with package oldlogs, and selects the events that matter
//	driver.go    passes them to the engine, and records its blocks and exemptions (results.go)
//	report.go    prints the results
//	compare.go   compares them with another config or with fail2ban
package replay

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/mtareject"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/lib/textwrap"
	"github.com/mxshield/mxshield/agent/logs/inputs"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// options holds the flags of the replay command and the settings derived from the host.
type options struct {
	// These fields are set by the command line.
	files       []string // logs to read; "-" means standard input
	printEvents bool     // print events instead of blocks
	json        bool
	year        int // year of the first line if timestamps lack one; 0 means infer it
	mta         maillog.MTA
	trustDNSBLs bool       // take each logged DNSBL rejection as confirmed
	against     stringList // config or fail2ban logs to compare with
	jails       stringList // fail2ban jails selected with --jail

	// These fields are set by the discovery of logs.
	filesDiscovered bool                                     // rotation may remove such a file before it is read
	journals        map[string]func() (io.ReadCloser, error) // opens the journals that appear in files
	programs        map[string]string                        // see oldlogs.Opener
	discoveryErrors []error                                  // reasons why discovery has omitted logs

	startTime  time.Time              // start time of the command; zero means now
	termWidth  int                    // width of the terminal on standard output; 0 for a file or pipe
	hasAgent   bool                   // an agent has run on this host
	mailServer mtaconf.Locator        // where to read the mail server's settings
	trusted    allowlist.TrustedHosts // the networks and proxies that the mail servers trust
	dnsbls     mtaconf.DNSBLSettings  // Postfix's DNSBLs
	resolver   *resolve.Resolver      // nil disables DNS lookups
	snapshot   *oldlogs.Snapshot      // lets two replays read the same lines; may be nil
}

// nodeName is the origin of the entries in the block table.
const nodeName = "replay"

// A replay reports which sources a config would have blocked. It neither reads the state file nor touches the kernel.
type replay struct {
	opts options
	cfg  *config.Config

	stdin    io.Reader
	stdout   *bufio.Writer
	stderr   io.Writer
	terminal *os.File // standard error, for the progress bar

	// These fields belong to the reading of the logs.
	parser         *maillog.Parser
	learnedDomains learnedDomains
	lineCount      int
	elapsed        time.Duration          // time spent on reading and scoring the logs
	readErr        error                  // why logs could not be read to their end
	eventCount     int                    // number of events parsed
	skipKinds      [maillog.NumKinds]bool // event kinds that matter only for an offender
	unclear        unclearRejections
	offenders      networkFilter // networks of the clients with an offence

	// The parsing goroutine writes eventCount, and the scoring goroutine writes the fields below. The padding prevents
	// false sharing.
	_ [128]byte

	dnsblRejects *mtareject.Tracker
	// unconfirmedDNSBLClients holds, for each DNSBL, the clients that would be blocked if the DNSBL confirmed their
	// listing.
	unconfirmedDNSBLClients map[string]map[netip.Addr]bool
	trustedLists            []uint16 // DNSBLs that have caused blocks, with --trust-lists

	// The engine and the state that it works on.
	engine         *engine.Engine
	history        *history.History
	logins         *accounts.Tracker
	table          *block.Table
	allowlist      lazyAllowlist
	baseRules      []block.Never  // never-block rules that need no DNS lookup
	clock          engine.Clock   // time of the current event
	effects        engine.Effects // reused for each step
	missingLookups []string       // SPF and MX lookups that were skipped or have failed
	waitedForNames time.Duration  // total time that verdicts have waited for PTR lookups

	batches recent.LRU[sessionKey, batch]

	firstEventAt time.Time // time of the first event
	now          time.Time // latest event time so far
	tooLateCount int       // number of events after latestEventTime

	// The results so far.
	blocks        []*simulatedBlock
	indexedBlocks []*simulatedBlock // in the order of their creation
	latestBlocks  netkey.PrefixMap  // index of the latest block of each prefix in indexedBlocks
	recentBlock   *simulatedBlock   // the block that was made or hit last
	coveringBuf   []*simulatedBlock // reused for the result of coveringBlocks
	exemptSources map[netip.Prefix]*exemptSource
	hiddenAttacks map[netip.Addr]engine.HiddenAttack
	notBlocked    offenderCounts
	sanctions     recent.LRU[netip.Prefix, string] // the latest decisions on allowances, as text
	bans          *banIndex                        // fail2ban's bans, with --against

	// withheldBlocks maps each network whose block was suppressed to the time at which it would have been blocked. Such
	// blocks are suppressed in the first three days of the logs, which count as a new installation.
	withheldBlocks map[netip.Prefix]time.Time
	clientUsage    map[[16]byte]usageCounts       // by IP address; see client_usage.go
	reviews        map[netip.Prefix]*score.Review // by blocked source; see review.go
	scoredGuesses  map[netip.Prefix]int           // the last count of the scorer for each review
	totalUsage     usageCounts
	notices        []score.Notice
	loginNames     inputs.LoginNameStats
}

// newReplay returns a replay that is ready to run, and prints the notes about its settings.
func newReplay(cfg *config.Config, opts options, stdin io.Reader, stdout, stderr io.Writer) *replay {
	terminal, _ := stderr.(*os.File)
	if opts.startTime.IsZero() {
		opts.startTime = time.Now()
	}

	parserOptions := maillog.Options{
		MTA:               opts.mta,
		MultipleLogs:      len(opts.files) > 1,
		IsNeverSaved:      true,
		Formats:           cfg.Logs.Formats,
		Recipients:        true,
		HoldEvents:        !opts.printEvents, // --events shows each line by itself
		AbuseReportSender: cfg.Report.From,
	}
	learned := learnedDomains{}
	if opts.resolver != nil {
		parserOptions.OnLocalDomain = learned.add
	}
	ownDomainTraps, _ := allowlist.ApplyServerConfig(&parserOptions, cfg.Traps, cfg.OwnDomains, opts.mailServer)

	r := &replay{
		opts:           opts,
		cfg:            cfg,
		stdin:          stdin,
		stdout:         bufio.NewWriterSize(stdout, 1<<16),
		stderr:         control.NewTerminalWriter(stderr),
		terminal:       terminal,
		parser:         maillog.New(parserOptions),
		learnedDomains: learned,
		table:          block.New(block.Options{Origin: nodeName}),
		exemptSources:  map[netip.Prefix]*exemptSource{},
		hiddenAttacks:  map[netip.Addr]engine.HiddenAttack{},
		notBlocked:     offenderCounts{bySource: sketch.NewTopK[netip.Prefix, offender](maxTrackedOffenders)},
		withheldBlocks: map[netip.Prefix]time.Time{},
		clientUsage:    map[[16]byte]usageCounts{},
		reviews:        map[netip.Prefix]*score.Review{},
		scoredGuesses:  map[netip.Prefix]int{},

		unconfirmedDNSBLClients: map[string]map[netip.Addr]bool{},
	}

	for _, err := range opts.discoveryErrors {
		r.notef("%s", hint.Text(err))
	}
	if len(ownDomainTraps) > 0 {
		r.notef("%s", allowlist.TrapWarning(ownDomainTraps))
	}
	r.initEngine()
	return r
}

// run replays the logs and prints the report.
func (r *replay) run(ctx context.Context) error {
	stopExit := exitOnCancel(ctx)
	defer stopExit() // after a panic, an exit would hide the trace
	err := r.processLogs()
	stopExit()

	if err == nil && !r.opts.printEvents {
		r.applyLateNames(ctx)
		r.printReport()
	}
	return errors.Join(cmp.Or(err, r.incompleteError()), r.stdout.Flush())
}

// incompleteError returns the error with which the command fails after it has printed a result for part of the logs.
func (r *replay) incompleteError() error {
	err := r.readErr
	if r.tooLateCount > 0 {
		err = errors.Join(err, fmt.Errorf("skipped %s dated after %d; check the timestamps",
			hint.Count(r.tooLateCount, "event", "events"), latestEventTime.Year()))
	}

	if err == nil {
		return nil
	}
	return fmt.Errorf("the result is incomplete: %w", err)
}

// processLogs reads and scores all lines.
func (r *replay) processLogs() error {
	start := time.Now()

	err := r.readLogs()
	r.explainOffenders()
	r.sumUsage()
	r.elapsed = time.Since(start)

	if err == nil && r.lineCount > 0 && r.eventCount == 0 {
		r.notef("no mail events found in %s. Replay reads mail logs from syslog, the mail server or "+
			"journalctl (default format, -o short-iso or -o json). For a container, run "+
			"`docker logs -t NAME 2>&1 | mxshield-agent replay -`. For a custom log format, add --mta format.",
			hint.Count(r.lineCount, "line", "lines"))
	}
	return err
}

// notef prints a note on standard error.
func (r *replay) notef(format string, args ...any) {
	textwrap.PrintField(r.stderr, "note: ", fmt.Sprintf(format, args...))
}
