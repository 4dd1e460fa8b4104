package notify

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/ops/diagnose"
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/gossip"
)

// This file collects what people get messages about: warnings of status that need somebody, and a few things that status has no
// warning for. The Notifier knows what was told already, and delivers.

const (
	messagesKey = "messages" // in the state file
	lookEvery   = 30 * time.Second
	ownHook     = "own_hook"
	accountHook = "account_hook"
	unlockHook  = "unlock_hook"
	Backlog     = 10 * time.Minute // offences that are older are read late, many at once: that is no attack
)

// CollectorOptions are the options of NewCollector.
type CollectorOptions struct {
	Config   *config.Config
	Node     string
	State    *store.Writer
	Table    *block.Table
	Accounts *accounts.Tracker
	Log      *slog.Logger
	Status   func() (control.Status, map[string]string)
	Listed   func() []reputation.Own // our own addresses that DNS lists name
	Members  func() *gossip.Cluster  // nil while this host is in no cluster
}

// Collector tells people what they should know.
type Collector struct {
	o        CollectorOptions
	Notifier *Notifier
}

// NewCollector knows what an earlier agent has told.
func NewCollector(o CollectorOptions) *Collector {
	if o.Listed == nil {
		o.Listed = func() []reputation.Own { return nil }
	}
	m := &Collector{o: o}
	m.Notifier = New(Options{
		Node: o.Node, Ways: waysOf(o.Config, o.Node), Topics: topics, Saved: o.State.Saved(messagesKey), Stored: o.State.ScheduleCommit, Sent: m.tellMembers, Log: o.Log,
	})
	o.State.Register(messagesKey, m.Notifier.Save)
	return m
}

// waysOf returns the ways that the config names.
func waysOf(cfg *config.Config, node string) (list []Way) {
	c := cfg.Notify
	host, _ := os.Hostname() // without a name the recipient is the sender
	for _, to := range c.Mail {
		list = append(list, Mail(c.SMTP, node, letterSender(cfg, host, to), to))
	}
	if u, err := url.Parse(c.Webhook); err == nil && c.Webhook != "" {
		list = append(list, Webhook(u, node))
	}
	if c.Command != "" {
		list = append(list, Command(c.Command, node))
	}
	if cfg.DNS.OwnHook != "" {
		list = append(list, Hook(ownHook, cfg.DNS.OwnHook, node))
	}
	if cfg.AccountHook != "" {
		list = append(list, Hook(accountHook, cfg.AccountHook, node))
	}
	if cfg.UnlockHook != "" {
		list = append(list, Hook(unlockHook, cfg.UnlockHook, node))
	}
	return list
}

// letterSender returns the sender of mails to an address. It is the address itself if that is in a domain of ours. Others refuse mail
// that we send in their own name (RFC 7208, RFC 7489).
func letterSender(cfg *config.Config, host, to string) string {
	_, domain, _ := strings.Cut(strings.ToLower(to), "@")
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	switch {
	case cfg.Notify.From != "":
		return cfg.Notify.From
	case slices.Contains(cfg.OwnDomains, domain), diagnose.Under(host, domain):
		return to
	case len(cfg.OwnDomains) > 0:
		return "postmaster@" + cfg.OwnDomains[0]
	case strings.Contains(host, "."):
		return "postmaster@" + host
	}
	return to
}

// hurry is how many times faster than others the clock of the messages runs. A test of the whole program is linked with another value,
// because it takes half an hour until something is over.
var hurry = "1"

// Run looks for news and delivers messages until ctx ends. It may be called again after a panic.
func (m *Collector) Run(ctx context.Context) {
	all, ctx := task.WithContext(ctx)
	all.Go(func() { m.Notifier.Run(ctx) })
	all.Go(func() { m.poll(ctx) })
	all.Wait()
}

// poll calls Look periodically until ctx ends.
func (m *Collector) poll(ctx context.Context) {
	if !m.Notifier.Speaks() {
		return
	}
	times, err := strconv.Atoi(hurry)
	if err != nil {
		times = 1
	}
	began, first := time.Now(), true
	task.Every(ctx, lookEvery/time.Duration(times), func(now time.Time) {
		if first { // after a restart of all members each would take itself for the only one that speaks
			first = false
			m.tellMembers()
			return
		}
		// Not began.Add(...): that would not see when the clock is set, or the time that the host slept.
		m.Look(now.Add(now.Sub(began) * time.Duration(times-1)))
	})
}

// Look passes on what is wrong now.
func (m *Collector) Look(now time.Time) {
	s, warnings := m.o.Status()
	v := View{Attack: attackTopic, Packets: droppedOf(s.Packets), Open: control.PassWords(s.Off != nil, s.DryRun)}
	v.Troubles = slices.Concat(troublesOf(&s, warnings), m.listings(), m.Guessed(now), m.Hacked())
	if v.Open == "" && slices.ContainsFunc(v.Troubles, func(t Trouble) bool { return t.Topic == packetsTopic }) {
		v.Open = "some of them get through"
	}
	v.Next = nextStep(&s, v.Troubles)
	if g := m.o.Members(); g != nil {
		v.Others = othersIn(g.Members(), s.Cluster.Suspended)
	}
	m.Notifier.Look(now, v)
	m.tellMembers()
}

// tellMembers tells the other members what people have heard from this one.
func (m *Collector) tellMembers() {
	if g := m.o.Members(); g != nil && m.Notifier.Speaks() {
		g.Tell(m.Notifier.Told())
	}
}

// maxTurn bounds how long a host leaves it to the others to tell what all see.
const maxTurn = 10 * time.Minute

// othersIn returns what the other members tell people about. They speak in the order of their names. A suspended one does not count: it
// could hide what it does.
func othersIn(list []gossip.Member, suspended []string) Others {
	o := Others{Told: map[uint32]bool{}}
	self := slices.IndexFunc(list, func(m gossip.Member) bool { return m.Self })
	for i := range list {
		m := &list[i]
		if m.Self || m.Told == nil || m.State != gossip.Alive || slices.Contains(suspended, m.Name) {
			continue
		}
		for _, mark := range m.Told {
			o.Told[mark] = true
		}
		if self >= 0 && m.Name < list[self].Name {
			o.Wait = min(o.Wait+2*lookEvery, maxTurn)
		}
	}
	return o
}

func droppedOf(packets map[string]uint64) (n uint64) {
	for reason, x := range packets {
		if strings.HasPrefix(reason, "drop") {
			n += x
		}
	}
	return n
}

// troublesOf returns what in the status needs somebody.
func troublesOf(s *control.Status, warnings map[string]string) (list []Trouble) {
	for _, key := range slices.Sorted(maps.Keys(warnings)) {
		for _, t := range topicOf {
			if !strings.HasPrefix(key, t.key) {
				continue
			}
			if t.topic != nil {
				list = append(list, Trouble{Topic: t.topic, Key: key, Text: warnings[key]})
			}
			break
		}
	}
	list = append(append(list, floodOf(s.Flood, "the mail server")...), floodOf(s.FloodSubmission, "the submission ports")...)
	if off := s.Off; off != nil {
		text := fmt.Sprintf("The shield is off since %s, by %s", control.LocalTime(off.Since), off.By)
		if off.Reason != "" {
			text += ": " + off.Reason
		}
		list = append(list, Trouble{Topic: offTopic, Text: text, Since: off.Since})
	}
	if k := s.Cluster; k != nil {
		for _, name := range k.Suspended {
			list = append(list, Trouble{Topic: memberTopic, Key: name, Text: "The host " + name + " would have blocked known senders, or somebody suspended it.", Cure: "`mxshieldctl origin resume " + name + "` trusts it again."})
		}
		if away := k.Peers - k.Alive - k.States["left"]; away > k.Alive {
			list = append(list, Trouble{Topic: clusterTopic, Text: fmt.Sprintf("This host reaches %d of %d other hosts.", k.Alive, k.Alive+away)})
		}
	}
	return list
}

// floodOf returns a flood of strangers.
func floodOf(f *control.Flood, door string) []Trouble {
	if f == nil || f.Since.IsZero() {
		return nil
	}
	return []Trouble{{
		Topic: floodTopic, Key: door, Text: "Strangers fill all processes of " + door + ".", Since: f.Since,
		Subject: floodTopic.Subject + "; known senders go on, nothing to do",
	}}
}

// listings returns what DNS lists have about our own addresses. The warnings of status name only the first of them.
func (m *Collector) listings() (list []Trouble) {
	for _, o := range m.o.Listed() {
		for _, l := range o.Lists {
			if l.Says == dnslist.Listed {
				text := fmt.Sprintf("Your address %s is listed by %s%s.", o.Address, l.List, control.InBrackets(l.Answer.Words))
				cure := fmt.Sprintf("`mxshieldctl lookup %s` says where to ask for removal.", o.Address)
				list = append(list, Trouble{Topic: listedTopic, Key: o.Address.String() + " " + l.List, Text: text, Cure: cure, Since: l.Since})
			}
		}
	}
	return list
}

// nextStep says what people should do next, for the weekly page.
func nextStep(s *control.Status, troubles []Trouble) string {
	act := slices.IndexFunc(troubles, func(t Trouble) bool { return t.Topic.Act })
	switch {
	case act >= 0:
		return troubles[act].Text + " " + cmp.Or(troubles[act].Cure, troubles[act].Topic.Command)
	case s.DryRun:
		return "this is a dry run: take dry_run out of the config, and attackers are dropped"
	case len(s.Warnings) > 0:
		return s.Warnings[0]
	}
	return ""
}

// Blocked counts a new block, and tells if the sender had mail accepted. The core's lock may be held.
func (m *Collector) Blocked(v *score.Verdict, e *block.Entry, now time.Time) {
	if !m.Notifier.Speaks() {
		return // nobody looks at it, and who is told some day must not hear of today
	}
	m.Notifier.Blocked(v.Prefix, now, now.Sub(v.Evidence.Last) < Backlog)
	if v.Evidence.Accepted > 0 {
		who := control.ShortPrefix(v.Prefix)
		m.Notifier.Happened(now, Trouble{
			Topic: senderTopic, Key: v.Prefix.String(), Text: fmt.Sprintf("%s is blocked until %s: %s.", who, control.LocalTime(e.Until), v.Evidence.Words()),
			Cure: fmt.Sprintf("`mxshieldctl why %s` says why, `mxshieldctl unblock %s` lets it in.", who, who),
		})
	}
}

// Spared counts a source that offended and was not blocked.
func (m *Collector) Spared() { m.Notifier.Count(Count{Spared: 1}) }

// LetIn counts the senders that a person let in: the automatic blocks of them were wrong. Those who let themselves in are named.
func (m *Collector) LetIn(r *block.Result) {
	if r.Entry.OwnWish() {
		m.Notifier.Count(Count{OwnWish: []string{control.ShortPrefix(r.Entry.Prefix)}})
		return
	}
	all := map[netip.Prefix]bool{}
	for _, list := range [][]block.Entry{r.Cancelled, r.Overridden} {
		for _, e := range list {
			if e.Automatic() {
				all[e.Prefix] = true
			}
		}
	}
	if len(all) > 0 {
		m.Notifier.Count(Count{LetIn: uint64(len(all))})
	}
}

// TellHacked runs account_hook for a login that somebody else uses.
func (m *Collector) TellHacked(now time.Time, login, text string) {
	m.Notifier.Call(accountHook, now, login, text)
}

// TellCleared runs unlock_hook for such a login, after somebody has cleared it.
func (m *Collector) TellCleared(now time.Time, login, text string) {
	m.Notifier.Call(unlockHook, now, login, text)
}

// Edit changes what is kept of messages, so that nothing is left of somebody who has to be forgotten.
func (m *Collector) Edit(without func(string) string) { m.Notifier.Edit(without) }

// CallOwnHook runs dns.own_hook.
func (m *Collector) CallOwnHook(now time.Time, args ...string) {
	m.Notifier.Call(ownHook, now, args...)
}

// Report adds the ways to the status, with a warning for each that does not work.
func (m *Collector) Report(to *control.Status, warnings map[string]string) {
	for _, s := range m.Notifier.States() {
		to.Notify = append(to.Notify, control.NotifyWay{
			Way: s.Kind, To: s.To, Sent: s.Sent, Failed: s.Failed, Waiting: s.Waiting, Problem: s.Problem, Since: s.Since, Next: s.Next,
		})
		if s.Problem == "" {
			continue
		}
		text := fmt.Sprintf("messages by %s to %s do not arrive since %s: %s", s.Kind, s.To, control.LocalTime(s.Since), s.Problem)
		if s.Waiting > 0 {
			text += fmt.Sprintf("; %d waiting, the next try is at %s", s.Waiting, control.LocalTime(s.Next))
		}
		warnings["messages "+s.Kind+" "+s.To] = text
	}
}

// Test sends a message to all, and says how it went.
func (m *Collector) Test(ctx context.Context) (t control.NotifyTest, err error) {
	if !m.Notifier.Speaks() {
		return t, &control.Error{Status: http.StatusConflict, Text: "nobody gets messages", Hint: "notify: {mail: [postmaster@example.org]} in the config, and a restart of the agent; `mxshieldctl manual messages` says more"}
	}
	for _, a := range m.Notifier.Test(ctx, time.Now()) {
		x := control.NotifyAnswer{Way: a.Kind, To: a.To, Says: a.Says, Shows: a.Shows}
		if a.Err != nil {
			x.Error = a.Err.Error()
		}
		t.Answers = append(t.Answers, x)
	}
	return t, nil
}
