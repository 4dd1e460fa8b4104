// Package replay judges old logs with a config, and says who would have been blocked, when and why. It goes through the gates of the live agent and
// changes nothing. command.go has the command, read.go reads the logs in the order of time, judge.go scores them, sides.go compares two results.
package replay

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"runtime/debug"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// replayOptions are the flags of replay.
type replayOptions struct {
	files    []string  // "-": standard input
	found    bool      // nobody has named the files: one may be rotated away before it is read
	began    time.Time // when the command was given; default: now
	events   bool      // print events, not blocks
	json     bool
	year     int // the year of the first line, if timestamps have none; 0: see replay.open
	mta      maillog.MTA
	trust    bool                     // refusals because of a DNS list count, although nobody has confirmed them
	nets     []netip.Prefix           // Postfix's mynetworks
	dns      *resolve.Resolver        // nil: the DNS is not asked
	jails    fileList                 // fail2ban's jails that count
	journals map[string]*tail.Journal // by the names that they have in files
	ends     map[string]int64         // by file: how far to read, so that two replays read the same lines; nil: to the end
}

// trustedList is how many points a refusal because of a DNS list has with --trust-lists. Three of them block.
const trustedList = 35

// replay parses and scores log files, and passes the verdicts through the live agent's gates. It reports who would have been
// blocked with this config. It does not read the state file or change the kernel, and gives the same result for the same files.
// The DNS is asked after the last line, and only about sources that would be blocked: see spareByDNS.
type replay struct {
	opts   replayOptions
	cfg    *config.Config
	in     io.Reader // standard input
	out    *bufio.Writer
	err    io.Writer
	term   *os.File // standard error, for the progress bar
	parser *maillog.Parser
	quit   <-chan struct{} // reading ends when this is closed
	lines  int
	found  int // number of events
	number int // the line number in the current file
	name   string
	log    *replayLog
	// Events on their way from the reader to the judge. The two goroutines write to fields that are far from each other,
	// because they would slow each other down if these were in one cache line.
	idle        [maillog.NumKinds]bool // kinds of events that change nothing
	batch       []maillog.Event
	one         maillog.Event // the event, if events are only printed
	full, empty chan []maillog.Event
	each        func(*maillog.Event)                                   // called for each event
	line        func(p *maillog.Parser, e *maillog.Event, parsed bool) // called for each line, if it is not nil

	refusals *mtareject.Tracker             // nil if the config names its own lists, or wants none
	ifListed map[string]map[netip.Addr]bool // whom it would block, by list
	accounts *accounts.Tracker
	ticked   time.Time // when accounts was last told the time

	scorer  *score.Scorer
	judges  *policy.Policy
	table   *block.Table
	weights [maillog.NumKinds]float64
	senders *dnsallow.Set // allows by name
	rules   []block.Never // the rules that are known without the DNS
	domains []string      // the domains whose MXs are ours
	since   time.Time     // the time of the first event
	now     time.Time     // the newest time of an event
	blocks  []*replayBlock
	blocked map[netip.Prefix]*replayBlock
	spared  map[netip.Prefix]*replaySpared
	bans    *bans // fail2ban's bans, with --against
	wide    bool  // a network is blocked, and not only single sources
	near    [nearBits / 64]uint64
	last    struct { // the latest result of blocksOf
		addr   netip.Addr
		blocks []*replayBlock
	}
	newest   *replayBlock
	heldBack map[netip.Prefix]time.Time // networks that were not blocked in the first three days, and when
	clients  map[[16]byte]usage
	total    usage
	notices  []score.Notice
	verdict  score.Verdict // reused for each event
}

// replayBlock is a block that would have been made. The field names are those of the JSON output.
type replayBlock struct {
	Prefix     netip.Prefix `json:"prefix"`
	Cause      block.Cause  `json:"cause"`
	Scope      block.Scope  `json:"scope"`
	At         time.Time    `json:"at"`            // when it would have been made
	First      time.Time    `json:"first"`         // the first offence of the burst
	After      float64      `json:"after_seconds"` // from the first offence to the block
	Until      time.Time    `json:"until"`
	Evidence   string       `json:"evidence"`
	Later      int          `json:"offences_later"`  // offences at the ports that the block closes, while it lasts
	Rules      string       `json:"rules,omitempty"` // the rules that gave the most points
	usage                   // in all the logs; if there is any, the block may be a false positive
	Lost       int          `json:"accepted_while_blocked"` // counted like Later
	LostLogins int          `json:"logins_while_blocked"`
	// Unasked is what the DNS did not answer. The answer might have spared the source.
	Unasked []string `json:"not_asked,omitempty"`

	source    netip.Addr             // the address whose offence led to the block
	wide      bool                   // the block covers a network, and not only the source
	shortened bool                   // see score.Verdict.Shortened
	inside    map[netip.Prefix]usage // the parts of usage, by source
}

// replaySpared is a source that a gate spared.
type replaySpared struct {
	Source   netip.Prefix `json:"source"`
	Gate     string       `json:"gate"` // see package policy
	By       string       `json:"by"`   // the rule
	Cause    block.Cause  `json:"cause"`
	At       time.Time    `json:"at"` // when it would have been blocked for the first time
	Evidence string       `json:"evidence"`

	failedLogins int // see countProxyFailures
}

// replaySummary is the last part of the output.
type replaySummary struct {
	Lines         int `json:"lines"`
	Events        int `json:"events"`
	Blocks        int `json:"blocks"`
	Accepted      int `json:"blocks_with_accepted_mail"`
	Spared        int `json:"never_blocked"` // number of sources that a gate spared
	Logins        int `json:"logins"`        // successful ones, of all clients
	Authenticated int `json:"authenticated_messages"`
	WithLogins    int `json:"blocks_with_logins"`
	// Users are the blocked sources with accepted mail or successful logins.
	Users []blockedUser `json:"blocked_with_mail_or_logins,omitempty"`
	// IfListed are further sources that would be blocked, by the DNS list that refused them, if the list still named them. Nobody can ask a
	// list about the past.
	IfListed map[string]int `json:"blocks_if_listed,omitempty"`
	// Open are these sources, in the order of time.
	Open []*replaySpared `json:"spared,omitempty"`
	// Against is set with --against.
	Against *sidesSummary `json:"against,omitempty"`
	// Notices are alarms, and sources that were not blocked because most mail comes from them.
	Notices []score.Notice `json:"notices,omitempty"`
	Seconds float64        `json:"seconds"`
	Rate    float64        `json:"lines_per_second"`
}

func newReplay(cfg *config.Config, o replayOptions, in io.Reader, stdout, stderr io.Writer) (*replay, error) {
	term, _ := stderr.(*os.File)
	if o.began.IsZero() {
		o.began = time.Now()
	}
	traps, ours, _ := allowlist.SoundTraps(cfg)
	r := &replay{
		opts: o, cfg: cfg, in: in, out: bufio.NewWriterSize(stdout, 1<<16), err: control.Screen(stderr), term: term,
		parser: maillog.New(maillog.Options{MTA: o.mta, Several: len(o.files) > 1, Formats: cfg.Formats, Traps: traps, Recipients: true}), weights: cfg.Weights,
		table: block.New(block.Options{Origin: "replay"}), blocked: map[netip.Prefix]*replayBlock{}, spared: map[netip.Prefix]*replaySpared{},
		accounts: accounts.New(cfg.Privacy.Keep), heldBack: map[netip.Prefix]time.Time{}, clients: map[[16]byte]usage{},
	}
	if len(ours) > 0 {
		r.note(allowlist.TrapWarning(ours))
	}
	r.weights[maillog.DNSBLReject] = 0 // nobody has confirmed them
	if o.trust {
		r.weights[maillog.DNSBLReject] = trustedList
	}
	r.each = r.event
	if cfg.DNS.FindLists && cfg.Weights[maillog.DNSBLReject] > 0 && !o.trust {
		r.refusals, r.ifListed = mtareject.New(mtareject.Options{Enforce: func([]string) {}}), map[string]map[netip.Addr]bool{}
	}
	scoring := cfg.Scoring(r.weights, 0)
	scoring.Sources = replaySources
	scoring.Blocked = func(p netip.Prefix, scope block.Scope, now time.Time) bool {
		// Most often the newest block is asked for. No person undoes it here.
		if b := r.newest; b != nil && b.Prefix == p && b.Scope >= scope && now.Before(b.Until) {
			return true
		}
		return r.table.Blocks(p, scope, now)
	}
	scoring.HeldBack = func(p netip.Prefix) {
		if r.heldBack[p].IsZero() {
			r.heldBack[p] = r.now
		}
	}
	r.scorer = score.New(scoring)
	for k := range maillog.NumKinds {
		r.idle[k] = !r.scorer.Minds(k)
	}
	return r, r.openGates()
}

// replaySources is how many sources are remembered at a time, half of what the agent remembers. They take 35 MB. If half a
// million other sources have sent or offended since, the points of a source are gone anyway.
const replaySources = 1 << 19

// replayMemory is how large the heap may grow before the garbage collector works harder, in bytes. Most of it is the table of
// sources. Lines need almost no new memory, so there is little to collect.
const replayMemory = 64 << 20

func (r *replay) run(ctx context.Context) error {
	stay := mayStop(ctx)
	took, err := r.replay()
	stay()
	if err == nil && !r.opts.events {
		spareByDNS(ctx, r.opts.dns, r)
		r.report(took)
	}
	return errors.Join(err, r.out.Flush())
}

// replay reads and scores all lines.
func (r *replay) replay() (took time.Duration, err error) {
	began := time.Now()
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(replayMemory))
	defer debug.SetGCPercent(debug.SetGCPercent(200))
	judged := r.startJudging()
	err = r.read()
	judged()
	r.sumUsage()
	if err == nil && r.lines > 0 && r.found == 0 {
		fmt.Fprintf(r.err, "note: of %d lines none is an event: a mail log as syslog, the MTA or journalctl (without -o, or with -o short-iso or -o json) writes it is expected, or that of one container (docker logs NAME | mxshield-agent replay -)\n", r.lines)
	}
	return time.Since(began), err
}

func (r *replay) note(text string) { fmt.Fprintf(r.err, "note: %s\n", text) }

// ReadOld reads log files in the order of time, until ctx ends. It calls event for each event, and line for each line; the two in goroutines of their own.
func ReadOld(ctx context.Context, files []string, cfg *config.Config, parser *maillog.Parser, event func(*maillog.Event), line func(p *maillog.Parser, e *maillog.Event, parsed bool)) (lines int, err error) {
	r := &replay{opts: replayOptions{files: files}, cfg: cfg, err: io.Discard, quit: ctx.Done(), parser: parser, each: event, line: line}
	judged := r.startJudging()
	err = r.read()
	judged()
	return r.lines, err
}
