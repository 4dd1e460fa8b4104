// Package teller implements tell_blocked: it tells blocked senders why they are blocked. The kernel reports SYNs of blocked sources here, at most 20 a
// second. If the source may hear why it is blocked, its connection is invited: the SYN that TCP sends again passes, and the kernel hands the
// connection to package responder. The mail server never sees it. See bpf/c/answer.h. harm.go finds out when answers would do harm, text.go has what
// the senders hear.
package responder

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/bpf"
)

const (
	answerBeat  = time.Second
	answerLease = 3 * time.Second // the kernel invites nobody this long after the last beat
	answerOpen  = 10 * time.Second
	answerEvery = time.Hour       // how often a source may hear it
	answerClose = 3 * time.Second // for the last packets of a conversation

	tellsNobodyDry = "nobody is blocked in a dry run"

	answersAtOnce = 200
	answersLost   = 20 // so many invited packets, and no connection: somebody else gets them
)

// A sender with a distant DNS server may think for some seconds before it goes on.
var answerPatience = Patience{Step: 15 * time.Second, Total: time.Minute}

// Responder tells blocked senders why they are blocked. It is nil without tell_blocked.
type Responder struct {
	o      Options
	log    *slog.Logger
	alarms *health.Warnings
	shield *bpf.Shield

	mu     sync.Mutex // guards what follows
	name   string     // of this host, as MX
	harm   string     // why answers would do harm; "": they would not
	broken string     // why there can be none
	server *Server
	passed uint64 // packets of invited connections that the kernel had let pass before
	stats  control.Told
}

// Options of New.
type Options struct {
	Config   *config.Config
	Node     string
	Shield   *bpf.Shield // nil in a dry run
	Table    *block.Table
	Resolver *resolve.Resolver
	MXs      *allowlist.OwnMXs
	Warnings *health.Warnings
	Panics   *health.Panics
	Log      *slog.Logger
	Off      func() bool                                     // reports whether the shield is switched off
	Flooded  func() bool                                     // reports whether strangers wait
	Own      func() []netip.Addr                             // addresses of this host
	Peers    func() []block.Never                            // the other hosts of the cluster
	Known    func(netip.Addr) bool                           // reports whether mail of a source may have been accepted, here or by another host
	Rules    func(e *block.Entry, a netip.Addr) string       // the rules that led to a block; "" if they are not known
	Link     func(source netip.Addr, until time.Time) string // to the page for blocked senders; "" if there is none
}

func New(o Options) *Responder {
	if !o.Config.TellBlocked.On {
		return nil
	}
	begin := "not yet known whether answers would do harm"
	if o.Config.DryRun {
		begin = tellsNobodyDry
	}
	return &Responder{
		o: o, log: o.Log, alarms: o.Warnings, shield: o.Shield,
		name: o.Node, harm: begin, stats: control.Told{Why: begin},
	}
}

// Run answers until ctx ends. If it cannot, blocked sources hear nothing, and the rest of the agent continues.
func (t *Responder) Run(ctx context.Context) {
	if t == nil || t.shield == nil { // a dry run has no shield
		return
	}
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { t.watchHarm(ctx) })
	tick := time.NewTicker(answerBeat)
	defer tick.Stop()
	for {
		t.beat(ctx, &all)
		select {
		case <-ctx.Done():
			_ = t.shield.Answering(time.Time{}) // without this call it would end after answerLease
			return
		case <-tick.C:
		}
	}
}

// beat renews the time for which the kernel reports blocked sources and lets the invited ones pass.
func (t *Responder) beat(ctx context.Context, all *sync.WaitGroup) {
	why := t.whyNot()
	if why == "" {
		why = t.open(ctx, all)
	}
	until := time.Time{}
	if why == "" {
		until = time.Now().Add(answerLease)
	}
	if err := t.shield.Answering(until); err != nil {
		why = cmp.Or(why, err.Error())
	}
	t.mu.Lock()
	was := t.stats.Why
	t.stats.Why = why
	t.mu.Unlock()
	if was != why && t.alarms.Due("answers", time.Minute, time.Now()) {
		if why == "" {
			t.log.Info("blocked senders hear why they are blocked")
		} else {
			t.log.Info("blocked senders hear nothing", "why", why)
		}
	}
}

// whyNot returns why nobody is answered now, or "".
func (t *Responder) whyNot() string {
	if t.o.Off() {
		return "the shield is off"
	}
	if t.o.Flooded() { // the first door is that of the MX ports
		return "the mail server is full of strangers"
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stats.Begun == 0 && t.lostLocked() {
		t.passed += answersLost // look again when the harm was looked for again
		t.harm = "connections that the agent invites do not reach it: they are passed on, as to a container"
	}
	return cmp.Or(t.broken, t.harm)
}

// lostLocked reports whether invited connections reach somebody else.
func (t *Responder) lostLocked() bool {
	if t.stats.Invited == 0 {
		return false
	}
	c, err := t.shield.Counters()
	if err != nil || c[bpf.PassAnswered]-t.passed < answersLost {
		return false
	}
	// A port scanner begins connections and does not want them.
	steered, err := t.shield.Steered()
	if steered {
		t.passed = c[bpf.PassAnswered]
	}
	return err == nil && !steered
}

// open starts to listen, when it is first called. It returns why that is impossible, or "".
func (t *Responder) open(ctx context.Context, all *sync.WaitGroup) (why string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.server != nil {
		return ""
	}
	v4, v6, err := t.listen(ctx)
	if err != nil {
		t.broken = hint.Text(err)
		t.alarms.Warn("answers", "tell_blocked does not work here", err)
		return t.broken
	}
	if c, err := t.shield.Counters(); err == nil {
		t.passed = c[bpf.PassAnswered]
	}
	for _, l := range []*net.TCPListener{v4, v6} {
		if l != nil {
			all.Go(func() { t.end(t.server.Serve(ctx, l)) })
		}
	}
	all.Go(func() { t.end(t.shield.Knocks(ctx, t.knock)) })
	return ""
}

// end notes that a part has ended too early.
func (t *Responder) end(err error) {
	if err == nil {
		return
	}
	t.mu.Lock()
	t.broken = err.Error()
	t.mu.Unlock()
	t.alarms.Warn("answers", "tell_blocked has stopped", err)
}

// listen makes the server and its sockets, and has the kernel hand connections to them.
func (t *Responder) listen(ctx context.Context) (v4, v6 *net.TCPListener, err error) {
	server, err := NewServer(ServerOptions{
		Name: t.name, Most: answersAtOnce, Patience: answerPatience,
		Greet: t.greet, Refuse: t.refuse, Over: t.over,
		Mishap: func(v any, stack []byte) { t.o.Panics.Record("answer to a blocked sender", v, stack) },
	})
	if err != nil {
		return nil, nil, err
	}
	var lc net.ListenConfig
	lc.SetMultipathTCP(false) // the kernel hands over plain TCP only
	open := func(network, addr string) (*net.TCPListener, error) {
		l, err := lc.Listen(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return l.(*net.TCPListener), nil
	}
	if v4, err = open("tcp4", "127.0.0.1:0"); err != nil {
		return nil, nil, fmt.Errorf("listen for blocked senders: %w", err)
	}
	if v6, err = open("tcp6", "[::1]:0"); err != nil {
		t.log.Debug("no IPv6 here: blocked senders hear why by IPv4 only", "error", err)
	}
	if err := t.shield.AnswerAt(v4, v6); err != nil {
		v4.Close()
		if v6 != nil {
			v6.Close()
		}
		return nil, nil, err
	}
	t.server = server
	return v4, v6, nil
}

// verdictOn returns the decision about a blocked source, and whether it may hear why.
func (t *Responder) verdictOn(source netip.Addr) (d block.Decision, may bool) {
	if t.o.Off() { // a conversation may go on after that
		return d, false
	}
	p, now := netip.PrefixFrom(source, source.BitLen()), time.Now()
	d = t.o.Table.Decide(p, now)
	if !d.Drop || d.By == nil {
		return d, false
	}
	// Whoever guesses passwords hears nothing, even if he is also blocked for something else.
	guesses := func(e block.Entry) bool {
		return e.Kind == block.Block && e.Cause == block.AuthBrute && (e.Until.IsZero() || e.Until.After(now))
	}
	return d, !guesses(*d.By) && !slices.ContainsFunc(t.o.Table.About(p), guesses)
}

// knock decides whether a blocked source that wants to connect is invited.
func (t *Responder) knock(peer netip.AddrPort) {
	d, may := t.verdictOn(peer.Addr())
	var err error
	invited := false
	switch {
	case may:
		invited = true
		err = t.shield.Invite(peer, answerOpen)
	case d.Drop:
		err = t.shield.Ignore(peer.Addr(), answerEvery)
	}
	if err != nil && t.alarms.Due("invite", time.Minute, time.Now()) {
		t.log.Warn("a blocked sender cannot be told why", "error", err)
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.stats.Knocks++
	if invited {
		t.stats.Invited++
	}
}

// greet is called when an invited source has connected. Others who found the port, as processes of this host can, hear nothing.
func (t *Responder) greet(peer netip.AddrPort) bool {
	if peer.Addr().IsLoopback() {
		return false
	}
	t.mu.Lock()
	t.stats.Begun++
	t.mu.Unlock()
	if d, may := t.verdictOn(peer.Addr()); d.Drop && !may { // he has begun to guess passwords since he was invited
		_ = t.shield.Ignore(peer.Addr(), answerEvery) // else it ends some seconds later
		return false
	}
	return t.shield.Prolong(peer, answerPatience.Total+answerClose, answerEvery) == nil
}

func (t *Responder) refuse(peer netip.AddrPort) Refusal {
	d, _ := t.verdictOn(peer.Addr())
	t.mu.Lock()
	name := t.name
	t.mu.Unlock()
	contact := t.o.Config.TellBlocked.Contact
	if link := t.o.Link(peer.Addr(), d.Until); link != "" {
		contact = strings.TrimSuffix(link+" or "+contact, " or ")
	}
	rules := ""
	if d.Drop && d.By != nil {
		rules = t.o.Rules(d.By, peer.Addr())
	}
	return refusalOf(&d, rules, peer.Addr(), name, contact, !t.o.Known(peer.Addr()))
}

// over closes the way of a conversation that has ended.
func (t *Responder) over(peer netip.AddrPort, told bool) {
	_ = t.shield.Prolong(peer, answerClose, answerEvery) // else it ends a minute later
	t.mu.Lock()
	defer t.mu.Unlock()
	if told {
		t.stats.Heard++
	}
}

// TalksTo reports whether a source is in a conversation here. Its connection looks like one to the mail server.
func (t *Responder) TalksTo(source netip.Addr) bool {
	if t == nil {
		return false
	}
	t.mu.Lock()
	server := t.server
	t.mu.Unlock()
	return server != nil && server.Talks(source)
}

// Status adds the part about answers to the status.
func (t *Responder) Status(to *control.Status, _ map[string]string) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.stats
	to.Told = &s
}
