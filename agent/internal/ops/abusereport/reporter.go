package abusereport

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// Reporter writes to abuse desks when somebody asks for it. abuseipdb_report.go reports to AbuseIPDB.
type Reporter struct {
	o        Options
	From     Sender
	contacts *Contacts
	diary    *Diary
	service  *AbuseIPDB // nil without a key
	Outbox   *Outbox    // nil unless it is reported there

	mu     sync.Mutex
	drafts []draft // the newest last
}

// draft is a mail that was shown, and can be sent as it is.
type draft struct {
	name   string
	spam   bool // it is about a mail that somebody got, and the source need not be blocked
	source netip.Addr
	letter *Letter
}

const (
	draftFor  = 10 * time.Minute
	maxDrafts = 20

	contactsKey = "report contacts"
	diaryKey    = "report diary"
	outboxKey   = "report outbox"
)

// Options of New.
type Options struct {
	Config   *config.Config
	Node     string
	Resolver *resolve.Resolver
	Table    *block.Table
	State    *store.Writer
	Warnings *health.Warnings
	Off      func() bool                                             // reports whether the shield is switched off
	Known    func(netip.Addr) bool                                   // reports whether mail of a source was accepted, or is expected
	Evidence func(source netip.Addr, blocked bool) *control.Evidence // of this host: what led to the block, or what is known now; nil if there is none
}

func New(o Options) (*Reporter, error) {
	k, r := o.State, &Reporter{o: o}
	c := o.Config.Report
	r.From = Sender{Address: c.From, Name: c.Name, Signature: c.Signature}
	r.diary = NewDiary(k.Saved(diaryKey))
	k.Register(diaryKey, r.diary.Save)
	var err error
	if r.contacts, err = NewContacts(r.texts, control.AgentName(), RegistryURLs, k.Saved(contactsKey)); err != nil {
		return nil, err
	}
	k.Register(contactsKey, r.contacts.Save)
	r.openAbuseIPDB()
	return r, nil
}

// texts asks the DNS for the TXT records of a name.
func (r *Reporter) texts(ctx context.Context, name string) (list []string, err error) {
	a, err := r.o.Resolver.Lookup(ctx, name, dns.TypeTXT)
	if err != nil {
		return nil, err
	}
	for _, rr := range a.Records {
		if t, ok := rr.(*dns.TXT); ok {
			list = append(list, strings.Join(t.Txt, ""))
		}
	}
	return list, nil
}

func refuseReport(hint, format string, args ...any) error {
	return &control.Error{Status: http.StatusConflict, Text: fmt.Sprintf(format, args...), Hint: hint}
}

// mayReport says why others must not hear of a source from this host, if that is so. spam says that a person here holds a spam from there.
func (r *Reporter) mayReport(a netip.Addr, spam bool, now time.Time) error {
	p := netip.PrefixFrom(a, a.BitLen())
	if slices.ContainsFunc(block.BuiltinNever(false), func(n block.Never) bool { return n.Prefix.Contains(a) }) {
		return refuseReport("nobody outside can stop it: look for the machine in your own networks", "%s is no address of the Internet", a)
	}
	if slices.ContainsFunc(r.o.Config.DNS.Own, func(own netip.Prefix) bool { return own.Contains(a) }) {
		return refuseReport("talk to the customer who has it: a report would harm the name of your own network", "%s is one of your own addresses", a)
	}
	if spam {
		return nil
	}
	if x := r.o.Table.Decide(p, now); !x.Drop {
		return refuseReport("`mxshieldctl why "+a.String()+"` says more", "%s is not blocked: only attackers are reported", a)
	}
	if r.o.Known(a) {
		return refuseReport("write to its postmaster instead: it may be a mail server with one bad user", "%s is a known sender", a)
	}
	if first := FirstBlock(r.o.Table.About(p), now); first.Origin != "" && first.Origin != r.o.Node {
		return refuseReport("run it there: that host has the evidence", "%s was blocked by %.64s first, which reports it", a, first.Origin)
	}
	return nil
}

// mayWrite says why another member of the cluster writes to the network of a, if that is so: the one that was the first to block somebody
// there. So a desk gets one mail from the whole cluster.
func (r *Reporter) mayWrite(a netip.Addr, now time.Time) error {
	blocks, _ := r.o.Table.Inside(Network(a), 0, now)
	first := FirstBlock(blocks, now)
	if first.Origin == "" || first.Origin == r.o.Node {
		return nil
	}
	who := control.ShortPrefix(first.Prefix)
	return refuseReport("`mxshieldctl report "+first.Prefix.Addr().String()+"` there writes the mail", "%.64s writes to the network %s: it was the first to block somebody there, %s", first.Origin, Network(a), who)
}

// FirstBlock returns the oldest block that was made because of evidence. All members of a cluster have the same entries, so they agree on
// it, and its origin reports the source.
func FirstBlock(about []block.Entry, now time.Time) (first block.Entry) {
	var opened block.Stamp // blocks from before are over
	for _, e := range about {
		if e.Opens() {
			opened = max(opened, e.Stamp)
		}
	}
	about = slices.DeleteFunc(about, func(e block.Entry) bool {
		return !e.Automatic() || e.Local || e.List != 0 || e.Cause == block.Feed || !e.Until.After(now) || e.Stamp < opened
	})
	if len(about) == 0 {
		return first
	}
	return slices.MinFunc(about, func(a, b block.Entry) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Origin, b.Origin))
	})
}

// evidence returns what this host saw a source do: what led to its block, or else what is known of it now. What led to a block that is over, or
// that a person has undone, does not count any more.
func (r *Reporter) evidence(a netip.Addr, now time.Time) *Evidence {
	e := r.o.Evidence(a, FirstBlock(r.o.Table.About(r.prefixOf(a)), now).Origin != "")
	if e == nil {
		return &Evidence{Source: a}
	}
	return outsideEvidence(a, e)
}

// outsideEvidence leaves out of the evidence what others must not see.
func outsideEvidence(a netip.Addr, e *control.Evidence) *Evidence {
	x := &Evidence{Source: a, First: e.First, Last: e.Last, Counts: map[maillog.Kind]uint32{}}
	for name, n := range e.Counts {
		if k, ok := maillog.ParseKind(name); ok {
			x.Counts[k] = n
		}
	}
	for _, line := range e.Samples {
		if l, ok := maillog.ForOutside(line, e.Last.Local(), a); ok {
			x.Lines = append(x.Lines, l)
		}
	}
	return x
}

// Write writes a mail, and keeps it for send.
func (r *Reporter) Write(ctx context.Context, a netip.Addr, to string, now time.Time) (x control.AbuseReport, err error) {
	if err := r.mayAsk(); err != nil {
		return x, err
	}
	if err := cmp.Or(r.mayReport(a, false, now), r.mayWrite(a, now)); err != nil {
		return x, err
	}
	e := r.evidence(a, now)
	if !e.Enough() {
		return x, refuseReport("reports have only what this host has seen itself, and nobody is reported for a mistyped address", "there is too little evidence of our own against %s", a)
	}
	contact, err := r.contact(ctx, a, to, now)
	if err != nil {
		return x, err
	}
	same := func(o netip.Addr) bool { return to != "" || r.contacts.Same(ctx, contact.Address, o, now) }
	l, err := Write(e, r.neighbours(a, same, now), r.From, contact.Address, now)
	if err != nil {
		return x, err
	}
	return r.show(a, l, contact, false, now), nil
}

// mayAsk says why nobody can be written to, if that is so.
func (r *Reporter) mayAsk() error {
	if r.From.Address == "" {
		return refuseReport("report: {from: abuse@example.org} in the config names a mailbox that a person reads, and a restart of the agent", "nobody would read the answer of the abuse desk")
	}
	return nil
}

// contact returns the abuse desk of a source, or to if it is set.
func (r *Reporter) contact(ctx context.Context, a netip.Addr, to string, now time.Time) (Contact, error) {
	if to == "" {
		defer r.o.State.ScheduleCommit()
		return r.contacts.Find(ctx, a, now)
	}
	if !IsMailAddress(to) {
		return Contact{}, &control.Error{Status: http.StatusBadRequest, Text: fmt.Sprintf("%.100q is no mail address", to), Hint: "an address alone, such as abuse@example.net"}
	}
	return Contact{Address: to}, nil
}

// show keeps a mail for Send, and returns it for people.
func (r *Reporter) show(a netip.Addr, l *Letter, contact Contact, spam bool, now time.Time) control.AbuseReport {
	x := reportOf(a, l)
	x.By, x.Draft = contact.By, r.remember(a, spam, l)
	if f := r.diary.Full(Sent{Source: a, To: l.To, Time: now}); f != nil {
		x.Earlier = mustWait(a, l.To, f).Error()
	}
	return x
}

// WriteSpam writes a mail about a spam that somebody here got at a time, and keeps it for Send. lines are what others may read of it.
func (r *Reporter) WriteSpam(ctx context.Context, a netip.Addr, at time.Time, lines []string, to string, now time.Time) (x control.AbuseReport, err error) {
	if err := cmp.Or(r.mayAsk(), r.mayReport(a, true, now)); err != nil {
		return x, err
	}
	contact, err := r.contact(ctx, a, to, now)
	if err != nil {
		return x, err
	}
	l, err := WriteSpam(a, at, lines, r.From, contact.Address, now)
	if err != nil {
		return x, err
	}
	return r.show(a, l, contact, true, now), nil
}

// maxNeighbours bounds the attackers that a mail names besides the one that it is about.
const maxNeighbours = 20

// neighbours returns what other attackers of a's network did, the newest first. same says whether they have the same abuse desk: a small provider
// need not hear of the customers of another one.
func (r *Reporter) neighbours(a netip.Addr, same func(netip.Addr) bool, now time.Time) (list []*Evidence) {
	asked := 0
	blocks, _ := r.o.Table.Inside(Network(a), 10*maxNeighbours, now)
	for _, b := range blocks {
		o := b.Prefix.Addr()
		if b.Prefix != r.prefixOf(o) || b.Prefix.Contains(a) || r.mayReport(o, false, now) != nil {
			continue
		}
		e := r.evidence(o, now)
		if !e.Enough() {
			continue
		}
		if asked++; asked > maxNeighbours {
			break
		}
		if same(o) {
			list = append(list, e)
		}
	}
	return list
}

func reportOf(a netip.Addr, l *Letter) control.AbuseReport {
	lines := strings.Split(strings.TrimSuffix(l.Text, "\n"), "\n")
	return control.AbuseReport{Address: a, From: l.From.Address, To: l.To, Subject: l.Subject, Lines: lines, XARF: l.XARF}
}

// mustWait says why no mail about a may go out now.
func mustWait(a netip.Addr, to string, f *Full) error {
	switch {
	case !f.Last.Time.IsZero():
		return refuseReport("a network gets one mail in 24 hours", "the network %s got a mail at %s, about %s", Network(a), control.LocalTime(f.Last.Time), f.Last.Source)
	case f.To >= MostToOne:
		return refuseReport("wait until tomorrow", "%s got %d mails in the last 24 hours, which is the limit", to, f.To)
	}
	return refuseReport("wait until tomorrow", "%d mails went out in the last 24 hours, which is the limit", f.All)
}

// remember keeps a mail until it is sent or too old, and returns its name.
func (r *Reporter) remember(a netip.Addr, spam bool, l *Letter) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.drafts) >= maxDrafts {
		r.drafts = slices.Delete(r.drafts, 0, 1)
	}
	name := NewName()
	r.drafts = append(r.drafts, draft{name, spam, a, l})
	return name
}

// findDraft returns the named draft unless it has expired.
func (r *Reporter) findDraft(name string, now time.Time) (draft, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.drafts, func(d draft) bool { return d.name == name && now.Sub(d.letter.Time) < draftFor })
	if i < 0 {
		return draft{}, false
	}
	return r.drafts[i], true
}

// Send sends a mail that write has shown.
func (r *Reporter) Send(ctx context.Context, who, name string, now time.Time) (x control.AbuseReport, err error) {
	d, ok := r.findDraft(name, now)
	if !ok {
		return x, refuseReport("`mxshieldctl report ADDR --send` writes it anew", "the mail was written too long ago")
	}
	if err := r.mayReport(d.source, d.spam, now); err != nil { // it may have been unblocked since
		return x, err
	}
	if f := r.diary.Note(Sent{Source: d.source, To: d.letter.To, Time: now}); f != nil {
		return x, mustWait(d.source, d.letter.To, f)
	}
	says, err := notify.Deliver(ctx, r.o.Config.MailServer(), d.letter.From.Address, d.letter.To, d.letter.Mail())
	if err != nil && ctx.Err() != nil { // it may have taken the mail
		return x, refuseReport("look into the mail server's log before you send it again", "the mail server did not say in time whether it took the mail")
	}
	if err != nil {
		r.diary.Forget(d.source)
		return x, &control.Error{Status: http.StatusBadGateway, Text: "the mail was not sent: " + err.Error(), Hint: "notify.smtp in the config names the mail server; it has to take mail from " + d.letter.From.Address}
	}
	r.o.State.ByHand(who, "report", netip.PrefixFrom(d.source, d.source.BitLen()), "to "+d.letter.To)
	r.o.State.ScheduleCommit()
	x = reportOf(d.source, d.letter)
	x.Sent, x.Says = now.UTC(), notify.Clean(says, 200)
	return x, nil
}

func (r *Reporter) prefixOf(a netip.Addr) netip.Prefix {
	return block.SourceOf(a, r.o.Config.Block.IPv6Prefix)
}
