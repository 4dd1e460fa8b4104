//go:build linux

// Package delivery lets a real mail server send its queue to a site in the lab, and reports what became of each
// recipient. Copies are counted in the mailboxes, and the state of the queue comes from the sender's log. The delivery
// benchmark and the end-to-end tests use it.
//
// The question is whether a block loses or duplicates legitimate mail. In a typical Situation, a mailing list writes to
// 20 stale (deleted) and 3 valid recipients. The rejections get the sender blocked. Later, the agent admits it for a
// trial, a limited chance to deliver mail during the block. Each valid recipient must then get exactly one copy.
package delivery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// These are parts of lines in the agent's log.
const (
	blockMessage        = `"client blocked"`
	trialMessage        = `"trial started"`
	dailyTrialAttribute = "daily=true"
)

// A Job is one run of a situation.
type Job struct {
	Situation
	AgentPath string        // empty for a run without mxshield
	Timeout   time.Duration // how long the sender may retry
	LogDir    string        // empty if the logs are discarded

	// Scale is the timeScale with which the agent was linked. It also divides the sender's retry intervals and queue
	// lifetime.
	Scale int
}

// scaled shortens a real interval by the time scale of the job, but not below one second.
func (j Job) scaled(d time.Duration) time.Duration { return max(d/time.Duration(j.Scale), time.Second) }

// An Outcome is what became of a recipient.
type Outcome string

// These are the outcomes.
const (
	Once       Outcome = "delivered once"
	Duplicated Outcome = "duplicated"
	Bounced    Outcome = "bounced"      // rejected or expired
	Queued     Outcome = "still queued" // also if a copy has arrived, but the sender will send another
	Lost       Outcome = "lost"         // accepted, but not in the mailbox
)

// A Result holds the measurements of a job.
type Result struct {
	Outcomes    map[string]Outcome // by recipient
	Delays      []time.Duration    // from submission to the first copy, for each recipient that has one
	Blocked     bool
	Trials      int // the most that began on one MX host until every valid recipient had a copy
	DailyTrials int // the same for daily trials alone

	Busy BusyResult // replaces the other fields if the situation is busy
}

// Expected returns the outcome that a recipient must have without mxshield.
func (s Situation) Expected(recipient string) Outcome {
	switch {
	case isValid(recipient):
		return Once
	case s.DeferStale:
		return Queued
	}
	return Bounced
}

// A server is a lab.Postfix or a lab.Daemon.
type server interface {
	lab.MTA
	Run(args ...string) ([]byte, error)
}

// A rig holds the running parts of a job.
type rig struct {
	Job
	lab        *lab.Lab
	topology   *lab.Topology
	senderHost *lab.Host
	sender     server
	agents     []*harness.Agent

	logs          map[string]string    // paths, by their names in LogDir
	submitted     map[string]time.Time // by recipient
	finished      map[string]string    // the final status in the sender's log, by recipient
	deferred      map[string]string    // the last deferred recipient, by Postfix's queue ID
	senderLogRead int                  // in bytes
	firstAttempts sync.Map             // the time.Time of each recipient, for greylisting
	streamDue     time.Time            // of the next message of the Stream
}

// Run runs the job in an empty lab. The servers and agents run until the caller closes the lab.
func (j Job) Run(ctx context.Context, l *lab.Lab) (result Result, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	r := &rig{
		Job:       j,
		lab:       l,
		logs:      map[string]string{},
		submitted: map[string]time.Time{},
		finished:  map[string]string{},
		deferred:  map[string]string{},
	}
	defer func() { err = errors.Join(err, harness.SaveLogs(r.LogDir, r.logs)) }()
	if err := r.start(ctx); err != nil {
		return result, err
	}

	if r.IsBusy() {
		result.Busy, err = r.measureBusy(ctx)
		return result, err
	}
	return r.measure(ctx)
}

func (r *rig) path(host, name string) string { return filepath.Join(r.lab.Dir(), host, name) }

// start creates the network, and starts the DNS server, the mail servers and the agents.
func (r *rig) start(ctx context.Context) error {
	if err := r.createNetwork(); err != nil {
		return err
	}
	if err := r.serveDNS(ctx); err != nil {
		return err
	}
	if !r.IsBusy() {
		if err := r.startSender(ctx); err != nil {
			return err
		}
	}

	clusterKey := gossip.NewKey()
	for i := range r.topology.MX {
		if err := r.startMX(ctx, i, clusterKey); err != nil {
			return err
		}
	}
	if r.AgentPath == "" {
		return nil
	}
	return r.prepareAgents(ctx)
}

// startServer starts a mail server. The given files replace those that the lab generates.
func (r *rig) startServer(ctx context.Context, h *lab.Host, name string, o lab.Options,
	files map[string]string) (server, error) {
	kind := RootKinds[name]
	if o.Mailboxes {
		kind = lab.KindDovecot
	}
	root, err := lab.Root(ctx, lab.CacheDir(), kind, nil)
	if err != nil {
		return nil, err
	}

	edit := o.Edit
	o.Edit = func(generated map[string]string) {
		if edit != nil {
			edit(generated)
		}
		maps.Copy(generated, files)
		generated["resolv.conf"] = fmt.Sprintln("nameserver", lab.Router4) // with the stock timeouts
	}

	var s server
	dir := r.path(h.Name(), "mta")
	if name == Postfix {
		s, err = lab.StartPostfix(ctx, h, root, dir, o)
	} else {
		s, err = lab.StartDaemon(ctx, h, kind, root, dir, o)
	}
	if err != nil {
		return nil, err
	}

	r.logs[h.Name()+".log"] = s.LogPath()
	if name == Exim {
		err = harness.WriteEximWrapper(s.Bin(), root, filepath.Join(dir, "conf"))
	}
	return s, err
}

// prepareAgents brings the agents into the state in which the situation begins.
func (r *rig) prepareAgents(ctx context.Context) error {
	if r.BlockedBefore {
		const enoughForBlock = 15 // with the credit for one message on each MX host
		tryUnknownRecipients(ctx, r.senderHost, r.senderAddr(), r.mxAddr(0), enoughForBlock)
	}

	return harness.Await(ctx, "the agent has the sender's history", func() error {
		var why control.Why
		err := r.agents[0].Client.Get(ctx, "/v1/why", url.Values{"prefix": {r.senderAddr().String()}}, &why)
		switch {
		case err != nil:
			return err
		case r.Known && why.Activity == nil:
			return errors.New("it has no earlier mail")
		case r.BlockedBefore && !why.Decision.Drop:
			return errors.New("it is not blocked")
		}
		return nil
	})
}

// measure submits the mail, and watches it until the timeout or until no outcome is expected to change.
func (r *rig) measure(ctx context.Context) (Result, error) {
	if err := r.submit(ctx, r.messages()...); err != nil {
		return Result{}, err
	}
	if err := r.startOffences(ctx); err != nil {
		return Result{}, err
	}
	go r.runQueue(ctx)

	var result Result
	needsFollowUp := r.FollowUp
	needsRestart := r.RestartAt != ""
	start := time.Now()
	lastPending := start
	quietTime := r.Filter + 2*time.Second // a further copy may be in the filter or in the receiver's queue

	for ctx.Err() == nil {
		harness.Sleep(ctx, 500*time.Millisecond)

		if needsRestart && r.countLogged(r.RestartAt) > 0 {
			needsRestart = false
			if err := r.restartAgents(ctx); err != nil {
				return result, err
			}
		}
		// The first ten seconds are for postscreen and the error delay, which are not scaled.
		if needsFollowUp && time.Since(start) > 10*time.Second {
			needsFollowUp = false
			nextUser := fmt.Sprintf("user%d@example.org", r.Valid+1)
			if err := r.submit(ctx, []string{nextUser}); err != nil {
				return result, err
			}
		}
		if err := r.submitStream(ctx, result.Blocked); err != nil {
			return result, err
		}

		r.updateResult(&result)
		if needsFollowUp || len(r.submitted) < r.Stream.Good || r.isPending(result) {
			lastPending = time.Now()
		}
		if time.Since(lastPending) > quietTime || time.Since(start) > r.Timeout {
			break
		}
	}
	return result, ctx.Err()
}

// isPending reports whether an outcome may still change. A message that appears lost may be on its way to the mailbox.
func (r *rig) isPending(result Result) bool {
	for recipient, outcome := range result.Outcomes {
		isUnexpectedlyQueued := outcome == Queued && r.Expected(recipient) != Queued
		if outcome == Lost || isUnexpectedlyQueued {
			return true
		}
	}
	return false
}

func (r *rig) restartAgents(ctx context.Context) error {
	for _, agent := range r.agents {
		if err := agent.Stop(); err != nil {
			return err
		}
		if err := agent.Start(ctx, harness.VerifyLogRead); err != nil {
			return err
		}
	}
	return nil
}

// updateResult reads the mailboxes and the logs into the result. It stops counting trials once every valid recipient
// has a copy, because later trials delay no mail.
func (r *rig) updateResult(result *Result) {
	validCount := len(r.submitted) - r.Stale
	arrivedCount := len(result.Delays) // as of the previous call
	if arrivedCount < validCount {
		result.Trials = r.countLogged(trialMessage)
		result.DailyTrials = r.countLogged(dailyTrialAttribute)
	}
	result.Blocked = r.countLogged(blockMessage) > 0
	result.Outcomes = map[string]Outcome{}
	result.Delays = nil

	r.readSenderLog()
	for recipient, submitted := range r.submitted {
		copies := r.arrivals(recipient)
		if len(copies) > 0 {
			firstCopy := slices.MinFunc(copies, time.Time.Compare)
			result.Delays = append(result.Delays, firstCopy.Sub(submitted))
		}
		result.Outcomes[recipient] = outcomeOf(r.finished[recipient], len(copies))
	}
}

// outcomeOf combines the sender's final status for a recipient, if it has one, with the copies in the mailbox.
func outcomeOf(status string, copies int) Outcome {
	switch {
	case copies > 1:
		return Duplicated
	case status == "": // the sender has not finished with this recipient
		return Queued
	case slices.Contains(bounceStatuses, status):
		return Bounced
	case copies == 0:
		return Lost
	}
	return Once
}

// arrivals returns the times of the messages in a recipient's mailboxes on all MX hosts.
func (r *rig) arrivals(recipient string) []time.Time {
	var times []time.Time
	for _, host := range r.topology.MX {
		for _, file := range harness.Mailbox(r.path(host.Name(), "mta"), recipient) {
			if info, err := file.Info(); err == nil {
				times = append(times, info.ModTime())
			}
		}
	}
	return times
}

// countLogged returns the highest number of times that an agent has logged a text.
func (r *rig) countLogged(text string) int {
	count := 0
	for _, agent := range r.agents {
		log, _ := os.ReadFile(agent.LogPath())
		count = max(count, strings.Count(string(log), text))
	}
	return count
}
