//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"runtime"
	"sync"
	"time"

	"github.com/gaissmai/bart"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// flushTime is how long after the start of a flood the real Postfix queues, if any, start to send.
const flushTime = 15 * time.Second

// A cell is one flood against one server with one defense, and yields one row of the report. Running a cell takes these
// steps, in network namespaces of its own:
//
//  1. Start the mail server, and let a few senders deliver mail, which makes them known senders.
//  2. Start the defense, such as fail2ban or the mxshield agent, and check that it works.
//  3. Let bots attack the server while known and first-time senders try to deliver mail.
//  4. Count the deliveries and the blocks, and check that the attack was strong enough.
type cell struct {
	Flood    flood
	Server   string
	Defense  defense
	Duration time.Duration
	Skip     time.Duration // messages that start earlier are left out of the table
	Run      int           // counts from 1; 0 if there is only one run
	LogDir   string        // empty if the logs are discarded
}

func (c cell) String() string {
	text := c.Flood.Name + ", " + c.Server + ", " + c.Defense.Name
	if c.Run > 0 {
		text += fmt.Sprint(", run ", c.Run)
	}
	return text
}

func (c cell) serverKind() lab.Kind {
	if c.Server == serverExim {
		return lab.KindExim
	}
	return lab.KindPostfix
}

// rootKinds returns the root file systems that the cell uses.
func (c cell) rootKinds() []lab.Kind {
	kinds := []lab.Kind{c.serverKind()}
	if c.Defense.Fail2ban || c.Server == serverContainer {
		kinds = append(kinds, lab.KindFail2ban)
	}
	if c.Flood.hasQueues() {
		kinds = append(kinds, lab.KindPostfix)
	}
	return kinds
}

// A result holds the measurements of a cell. They describe the end of the attack, except for FloodMode and
// Drained.
type result struct {
	Cell  cell
	Error string // if not empty, there are no measurements

	ServerVersion  string
	Deliveries     []delivery
	Queues         harness.QueueCounts // outcome of the real queues' mail
	Drained        harness.QueueCounts // after the retries that follow the attack
	Bots           botCounts
	Trials         trialCounts
	Guesses        int // unknown recipients and failed logins that the server has logged
	SpoofedRate    int // SYNs per second that were sent
	BlockedBots    int
	AllBlocked     time.Duration // when all bots were first blocked at once; 0 if they never were
	BlockedSenders int           // legitimate clients that were blocked
	KeptOut        int           // clients and networks that flood protection does not admit
	FloodMode      []period      // when the agent's flood protection was active
	MTAQueries     queryCounts
	AgentQueries   queryCounts
	MachineLoad    float64 // fraction of the machine's CPU time that all processes used during the attack
}

// A rig holds the running parts of a cell. None needs to be stopped, because they end with the cell's process.
type rig struct {
	cell         cell
	messages     []message // what the legitimate clients will send
	network      *network
	server       *mailServer
	fail2ban     *lab.Fail2ban   // nil unless the defense uses it
	agent        *agent          // nil unless the defense uses it
	queues       *harness.Queues // nil unless the flood has them
	mtaQueries   *queryCounter
	agentQueries *queryCounter
	setupTrials  trialCounts // those that prepareTrials has used
}

// run sets up the cell and measures it. It must be called in the process that runIsolated starts.
func (c cell) run(ctx context.Context) (result, error) {
	l, err := lab.New()
	if err != nil {
		return result{}, err
	}

	r := &rig{cell: c, messages: planMessages(c.Flood, c.Duration)}
	res, runErr := r.runSteps(ctx, l)
	saveErr := saveLogs(c, l.Dir(), res) // the logs matter most after a failure
	return res, errors.Join(runErr, saveErr)
}

// runSteps takes the steps that the comment on cell lists. After an error, it returns what has been measured so far.
func (r *rig) runSteps(ctx context.Context, l *lab.Lab) (res result, err error) {
	if err := r.startMailHost(ctx, l); err != nil {
		return res, err
	}
	if err := r.startDefense(ctx, l.Dir()); err != nil {
		return res, err
	}

	res, err = r.measure(ctx)
	if err != nil {
		return res, err
	}
	if err := r.verifyAttack(res); err != nil {
		return res, err
	}

	if r.queues != nil {
		res.Drained, err = r.queues.Drain(ctx)
	}
	return res, err
}

// startMailHost creates the network, starts the resolver and the MTA, and delivers the mail of the known senders.
func (r *rig) startMailHost(ctx context.Context, l *lab.Lab) (err error) {
	f := r.cell.Flood
	r.network, err = newNetwork(l)
	if err != nil {
		return err
	}
	serverHost, err := newServerHost(ctx, l, r.network.mx, r.cell.Server)
	if err != nil {
		return err
	}

	names := newResolver(f, countSenders(r.messages))
	const mtaResolverDown = false // the option resolver=down affects only the agent
	r.mtaQueries, err = names.serve(ctx, serverHost, mtaResolverAddr, mtaResolverDown)
	if err != nil {
		return err
	}
	r.agentQueries, err = names.serve(ctx, r.network.mx, agentResolverAddr, f.ResolverDown)
	if err != nil {
		return err
	}

	r.server, err = startServer(ctx, serverHost, filepath.Join(l.Dir(), "mta"), r.cell)
	if err != nil {
		return err
	}
	if f.hasQueues() {
		r.queues, err = f.Backlog.Start(ctx, l, r.network.bots, filepath.Join(l.Dir(), "mta"))
		if err != nil {
			return err
		}
	}

	if err := r.server.writeHistory(r.cell); err != nil {
		return err
	}
	if err := warmUp(ctx, r.network.senders, f); err != nil {
		return err
	}

	// Check that the MTA uses the resolver. The first sender always has a name, which Postfix (client=) and Exim (H=)
	// log only if it is forward-confirmed.
	err = harness.Await(ctx, "the MTA logs a client's name", func() error {
		return r.server.verifyLogged("client="+f.senderName(0).host, "H="+f.senderName(0).host)
	})
	if err != nil {
		return err
	}
	if f.SpoofedRate > 0 {
		if err := r.network.verifySpoofing(ctx, f); err != nil {
			return err
		}
	}
	if r.cell.Server == serverExim { // Exim forks for each connection, so it has no processes to start in advance
		return nil
	}
	return r.server.prefork(ctx, f.target().Port())
}

// startDefense starts the parts of the defense and checks that they are active.
func (r *rig) startDefense(ctx context.Context, dir string) (err error) {
	defense := r.cell.Defense
	if defense.Postscreen {
		if err := r.server.verifyPostscreen(ctx, r.network, r.cell.Flood); err != nil {
			return err
		}
	}

	switch {
	case defense.Fail2ban:
		r.fail2ban, err = startFail2ban(ctx, r.network, filepath.Join(dir, "fail2ban"), r.server.LogPath())
	case defense.AgentPath != "":
		r.agent, err = startAgent(ctx, r.network.mx, filepath.Join(dir, "agent"), r.cell, r.server)
		if err == nil && r.cell.Flood.Trials != "" {
			err = r.prepareTrials(ctx)
		}
		harness.Sleep(ctx, 3*time.Second) // the agent samples the idle server first, as it would in production
	}
	return err
}

// measure runs the attack and the legitimate clients.
func (r *rig) measure(ctx context.Context) (result, error) {
	f := r.cell.Flood
	res := result{Cell: r.cell, ServerVersion: r.server.Name()}
	cpuBefore, err := lab.MachineCPU()
	if err != nil {
		return res, err
	}

	// Discard the DNS queries of the setup.
	r.mtaQueries.take()
	r.agentQueries.take()
	start := time.Now()

	// The attack outlasts the legitimate clients and the counting of blocks. Otherwise, a waiting message could be
	// accepted as the bots disconnect, and the disconnections could cause blocks.
	attackCtx, stopAttack := context.WithCancel(ctx)
	defer stopAttack()
	var spoofErr, watchErr, flushErr error
	var background sync.WaitGroup
	background.Go(func() { res.Bots = runBots(attackCtx, r.network.bots, f) })
	background.Go(func() { res.SpoofedRate, spoofErr = sendSpoofedSYNs(attackCtx, r.network.bots, f) })
	if r.agent != nil {
		background.Go(func() { res.FloodMode, watchErr = r.agent.watchFloodMode(ctx, start) })
	}
	background.Go(func() { res.AllBlocked = r.awaitAllBlocked(attackCtx, start) })
	if r.queues != nil {
		background.Go(func() {
			harness.Sleep(ctx, flushTime)
			flushErr = r.queues.Flush()
		})
	}

	sendCtx, cancel := context.WithTimeout(ctx, r.cell.Duration)
	defer cancel()
	res.Deliveries = sendMessages(sendCtx, r.network.senders, f, r.messages)
	<-sendCtx.Done()

	// Take the measurements while the attack is still running.
	if r.queues != nil {
		res.Queues = r.queues.Count()
	}
	var guessErr, trialErr error
	res.Trials, trialErr = r.countTrials()
	res.Guesses, guessErr = countLogged(r.server.LogPath(), guessPattern)
	res.MTAQueries = r.mtaQueries.take()
	res.AgentQueries = r.agentQueries.take()
	cpuAfter, cpuErr := lab.MachineCPU()
	res.MachineLoad = (cpuAfter - cpuBefore).Seconds() / r.cell.Duration.Seconds() / float64(runtime.NumCPU())
	blocked, keptOut, blocksErr := r.blocks(ctx)
	stopAttack()
	background.Wait()

	// Count the blocked addresses among those that the bots have used.
	sources := res.Bots.Attempts
	if !f.IPv6 { // each IPv6 attempt has a new address, but the IPv4 addresses repeat
		sources = min(sources, f.Sources)
	}
	res.KeptOut = keptOut
	res.BlockedBots = countCovered(blocked, sources, f.botAddr)
	res.BlockedSenders = countCovered(blocked, countSenders(r.messages), f.senderAddr)
	res.BlockedSenders += countCovered(blocked, f.Backlog.Senders, harness.QueueAddr)
	return res, errors.Join(spoofErr, watchErr, flushErr, guessErr, trialErr, cpuErr, blocksErr, ctx.Err())
}

// awaitAllBlocked returns the time since start at which all bots are blocked, or 0 if ctx ends first.
func (r *rig) awaitAllBlocked(ctx context.Context, start time.Time) time.Duration {
	f := r.cell.Flood
	if !f.hasBots() || f.IPv6 || f.Trials != "" {
		return 0
	}
	interval := time.Second
	if f.Sources > 100 { // a long list of blocks takes CPU time from the agent
		interval = 15 * time.Second
	}

	for ctx.Err() == nil {
		harness.Sleep(ctx, interval)
		blocked, _, _ := r.blocks(ctx) // if an error persists, measure reports it
		if countCovered(blocked, f.Sources, f.botAddr) == f.Sources {
			return time.Since(start)
		}
	}
	return 0
}

// blocks returns what the defense currently blocks, and the number of clients that flood protection keeps out.
func (r *rig) blocks(ctx context.Context) (blocked *bart.Lite, keptOut int, err error) {
	if r.fail2ban != nil {
		blocked, err = bannedPrefixes(r.fail2ban)
		return blocked, 0, err
	}
	if r.agent == nil {
		return nil, 0, nil
	}

	status, err := r.agent.Status(ctx)
	if err != nil {
		return nil, 0, fmt.Errorf("get the agent's status: %w", err)
	}
	blocked, err = r.agent.blockedPrefixes(ctx)
	return blocked, r.agent.floodStatus(status).KeptOut, err
}

// verifyAttack returns an error if the bots did not reach the server, did not get their trials, or did not saturate a
// server without a defense.
func (r *rig) verifyAttack(res result) error {
	if !r.cell.Flood.hasBots() {
		return nil
	}
	if res.Bots.Connected == 0 {
		return fmt.Errorf("none of the bots' %d attempts led to a connection", res.Bots.Attempts)
	}
	if r.agent != nil {
		return res.Trials.verify(r.cell)
	}
	if !r.cell.Defense.isNone() {
		return nil
	}
	if err := r.server.verifySaturated(); err != nil {
		return fmt.Errorf("the attack is too weak: %w", err)
	}
	return nil
}

// countCovered returns how many of the addresses addr(0) to addr(n-1) are in a blocked prefix. blocked may be nil.
func countCovered(blocked *bart.Lite, n int, addr func(int) netip.Addr) int {
	if blocked == nil {
		return 0
	}

	count := 0
	for i := range n {
		if blocked.Contains(addr(i)) {
			count++
		}
	}
	return count
}
