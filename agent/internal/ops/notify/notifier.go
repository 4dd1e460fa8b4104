// Package notify tells people what they should know: one message when something begins, one when it is over, and one page a week. It
// knows what it has told, also after a restart.
//
//	n := notify.New(notify.Options{Node: "mx1", Ways: ways, Topics: topics, Saved: saved, Log: log})
//	go n.Run(ctx)                      // delivers
//	n.Look(now, notify.View{...})      // every now and then, with all that is wrong at that time
//
// A [Collector] (collector.go) finds the conditions that topics.go lists and passes them to a [Notifier].
//
// The files, in the order in which a message goes through them: attack.go and week.go count, diary.go decides what is new, message.go is
// the message, outbox.go keeps it until it is delivered, and mail.go, webhook.go with chat.go, and program.go deliver it.
//
// A message is stored before it is sent. If the agent dies between sending and storing that it was sent, it is sent again with the same ID.
package notify

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// Way is how messages get to somebody. [Mail], [Webhook], [Command] and [Hook] return one.
type Way struct {
	Kind string // mail, webhook, command; of a hook its name
	To   string // without secrets

	patience time.Duration // for one try; zero: the usual

	hook  bool // it gets only what [Notifier.Call] sends to it, and each message once
	send  func(context.Context, *Message) (answer string, err error)
	check func(context.Context) error
	shows func(*Message) string // nil: a message that was taken arrives
}

// Check finds out whether the way would work, and sends nothing.
func (w *Way) Check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return w.check(ctx)
}

// Options configure a Notifier.
type Options struct {
	Node   string
	Ways   []Way
	Topics []*Topic // of all troubles that Look can get
	Saved  []byte   // what Save returned before the restart
	Stored func()   // asks for a Save soon
	Sent   func()   // is called after each delivery: Told may return more
	Log    *slog.Logger
}

// Notifier tells people what they should know. Its methods may be called at the same time.
type Notifier struct {
	o     Options
	boxes []*outbox

	mu      sync.Mutex // guards the fields below, and what the boxes have
	diary   diary
	attacks attacks
	week    week
	packets *uint64 // that were dropped by the last Look, perhaps of an earlier agent
	looked  bool    // this agent has looked
	dirty   bool
	stored  time.Time // when dirty was last set because of counts alone
}

// storeEvery is how often counts are stored while nothing else happens.
const storeEvery = 5 * time.Minute

// file is what is stored.
type file struct {
	Diary   diary                 `json:"diary"`
	Attacks attacks               `json:"attacks"`
	Week    week                  `json:"week"`
	Packets *uint64               `json:"packets,omitempty"`
	Waiting map[string][]*Message `json:"waiting,omitempty"` // by way
}

// New returns a Notifier. Run delivers.
func New(o Options) *Notifier {
	var was file
	if err := json.Unmarshal(o.Saved, &was); len(o.Saved) > 0 && err != nil {
		o.Log.Warn("what was told before the restart cannot be read; it may be told again", "error", err)
		was = file{}
	}
	if o.Stored == nil {
		o.Stored = func() {}
	}
	if o.Sent == nil {
		o.Sent = func() {}
	}
	n := &Notifier{o: o, diary: was.Diary, attacks: was.Attacks, week: was.Week, packets: was.Packets}
	for i := range o.Ways {
		w := &o.Ways[i]
		n.boxes = append(n.boxes, &outbox{way: w, waiting: was.Waiting[w.Kind+" "+w.To], more: make(chan struct{}, 1)})
	}
	return n
}

// Speaks says whether there is anybody to tell.
func (n *Notifier) Speaks() bool {
	for _, b := range n.boxes {
		if !b.way.hook {
			return true
		}
	}
	return false
}

// Blocked counts a source that this host has blocked. fresh says that it has just offended.
func (n *Notifier) Blocked(p netip.Prefix, now time.Time, fresh bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if fresh {
		n.attacks.block(p, now)
	}
	n.week.Blocked++
}

// Count adds to the weekly page.
func (n *Notifier) Count(c Count) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.week.LetIn += c.LetIn
	n.week.Spared += c.Spared
	n.week.OwnWish = append(n.week.OwnWish, c.OwnWish...)
}

// View is what Look looks at.
type View struct {
	Troubles []Trouble // all that hold now
	Packets  uint64    // that the kernel has dropped since its tables were made
	Attack   *Topic    // of an attack, which Look notices itself
	Open     string    // why packets of blocked sources pass now; empty if they are dropped
	Next     string    // what people should do next
	Others   Others
}

// Look sends messages about what began and what is over since the last call.
func (n *Notifier) Look(now time.Time, v View) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.countLocked(v.Packets)
	if text, subject, since := n.attacks.look(now); text != "" {
		if v.Open == "" {
			subject, text = subject+"; held, nothing to do", text+" Mail of others is not blocked."
		} else {
			text += " But " + v.Open + "."
		}
		v.Troubles = append(v.Troubles, Trouble{Topic: v.Attack, Text: text, Subject: subject, Since: since})
	}
	known := len(n.diary.Records)
	list := n.diary.look(now, n.o.Topics, v.Troubles, v.Others)
	if m, due := n.week.look(now, v.Next); due {
		list = append(list, m)
	}
	if len(list) > 0 || len(n.diary.Records) != known || now.Sub(n.stored).Abs() >= storeEvery {
		n.dirty, n.stored = true, now
	}
	for i := range list {
		n.o.Log.Info("message", "event", list[i].Event, "state", list[i].State, "subject", list[i].Subject)
		for _, b := range n.boxes {
			if !b.way.hook {
				if list[i].State == Ends {
					b.forgetLocked(list[i].Event, &n.diary)
				}
				b.addLocked(&list[i])
			}
		}
	}
	if len(list) > 0 {
		n.o.Stored()
	}
}

// Told returns the marks of the shared troubles that this host has told people of, and that are not over. A message that did not arrive
// has told nobody.
func (n *Notifier) Told() (marks []uint32) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, r := range n.diary.Records {
		if r.Mark != 0 && r.Message != "" && r.Message != byOther && r.Ended.IsZero() && n.arrivedLocked(r.Message) {
			marks = append(marks, r.Mark)
		}
	}
	slices.Sort(marks)
	return marks
}

// arrivedLocked says whether a message got to anybody.
func (n *Notifier) arrivedLocked(id string) bool {
	return slices.ContainsFunc(n.boxes, func(b *outbox) bool {
		return !b.way.hook && b.problem == "" && !slices.ContainsFunc(b.waiting, func(m *Message) bool { return m.ID == id })
	})
}

// countLocked adds the packets that were dropped since the last call. The kernel begins to count anew with new tables.
func (n *Notifier) countLocked(total uint64) {
	if n.packets != nil {
		more := total
		if total >= *n.packets {
			more -= *n.packets
		}
		n.week.Dropped += more
		if n.looked { // else they were dropped while no agent ran, and nobody knows how fast
			n.attacks.drop(more)
		}
	}
	n.packets, n.looked = &total, true
}

// Happened notes a trouble that has no end. Its Topic must be a Once.
func (n *Notifier) Happened(now time.Time, t Trouble) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.diary.add(now, &t)
	n.dirty = true
}

// Edit changes all texts that are kept or still wait.
func (n *Notifier) Edit(edit func(string) string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	records := make(map[string]*record, len(n.diary.Records))
	for key, r := range n.diary.Records {
		r.Text, r.Cure, r.Subject = edit(r.Text), edit(r.Cure), edit(r.Subject)
		records[edit(key)] = r
	}
	n.diary.Records = records
	for _, b := range n.boxes {
		b.edit(edit)
	}
	n.dirty = true
}

// Call runs the hook of a kind, if there is one.
func (n *Notifier) Call(kind string, now time.Time, args ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, b := range n.boxes {
		if b.way.hook && b.way.Kind == kind {
			b.addLocked(&Message{ID: newID(), Time: now, Args: args})
			n.dirty = true
			n.o.Stored()
		}
	}
}

// Save returns what is to be kept over a restart, if it has changed since the last call.
func (n *Notifier) Save() ([]byte, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.dirty {
		return nil, false
	}
	f := file{n.diary, n.attacks, n.week, n.packets, map[string][]*Message{}}
	for _, b := range n.boxes {
		if len(b.waiting) > 0 {
			f.Waiting[b.way.Kind+" "+b.way.To] = b.waiting
		}
	}
	b, err := json.Marshal(f)
	if err != nil {
		n.o.Log.Error("store what was told", "error", err)
		return nil, false
	}
	n.dirty = false
	return b, true
}

// Run delivers messages until ctx ends. It may be called again after a panic.
func (n *Notifier) Run(ctx context.Context) {
	defer func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.dirty = true // so that the last counts are stored
	}()
	all, ctx := task.WithContext(ctx)
	for _, b := range n.boxes {
		all.Go(func() { n.deliver(ctx, b) })
	}
	<-ctx.Done()
	all.Wait()
}

// Answer is what came of a test message.
type Answer struct {
	Kind, To, Says string
	Shows          string // what people should see of it; empty if that is certain
	Err            error
}

// Test sends a message on every way at once, and returns what each answered. What waits for a way that works is sent, too.
func (n *Notifier) Test(ctx context.Context, now time.Time) []Answer {
	m := &Message{
		ID: newID(), Time: now, Event: "test", State: Report, Subject: "test; nothing to do",
		Lines: []string{"This is a test. Messages of mxshield on " + Clean(n.o.Node, 64) + " arrive here."},
	}
	var list []Answer
	for _, b := range n.boxes {
		if !b.way.hook {
			list = append(list, Answer{Kind: b.way.Kind, To: b.way.To})
		}
	}
	var all task.Group
	i := 0
	for _, b := range n.boxes {
		if b.way.hook {
			continue
		}
		a := &list[i]
		i++
		all.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, patience)
			defer cancel()
			a.Says, a.Err = b.way.send(ctx, m)
			a.Says = Clean(a.Says, 200)
			if a.Err == nil {
				if b.way.shows != nil {
					a.Shows = b.way.shows(m)
				}
				n.mu.Lock()
				defer n.mu.Unlock()
				b.worksLocked()
			}
		})
	}
	all.Wait()
	return list
}
