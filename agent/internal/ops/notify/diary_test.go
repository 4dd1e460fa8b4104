package notify

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	listed = &Topic{Name: "listed", Subject: "own address on a DNS list", Act: true, Does: "Others may refuse your mail.", Command: "`mxshieldctl reputation`"}
	logs   = &Topic{Name: "logs", Subject: "mail log not read", Act: true, After: 2 * time.Minute}
	sender = &Topic{Name: "sender", Subject: "sender with accepted mail blocked", Act: true, Once: true}
	attack = &Topic{Name: "attack", Subject: "attack", After: 2 * time.Minute}
	began  = time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC) // a Wednesday
)

// desk is a Notifier whose messages a test reads, with a clock of its own.
type desk struct {
	*Notifier
	t       *testing.T
	now     time.Time
	packets uint64
	blocked int
}

func newDesk(t *testing.T) *desk {
	d := &desk{t: t, now: began}
	d.start(nil)
	return d
}

func (d *desk) start(saved []byte) {
	d.Notifier = New(Options{
		Node: "mx1", Topics: []*Topic{listed, logs, sender, attack}, Saved: saved, Log: slog.New(slog.DiscardHandler),
		Ways: []Way{{Kind: "mail", To: "a@example.org"}},
	})
}

// restart is what systemd does; kill loses what was not stored.
func (d *desk) restart() {
	d.t.Helper()
	d.dirty = true
	b, ok := d.Save()
	if !ok {
		d.t.Fatal("nothing is stored")
	}
	d.start(b)
}

// pass lets time go by, with the same troubles, and returns the subjects of the messages.
func (d *desk) pass(time_ time.Duration, troubles ...Trouble) (subjects []string) {
	for end := d.now.Add(time_); d.now.Before(end); {
		d.now = d.now.Add(30 * time.Second)
		d.Look(d.now, View{Troubles: troubles, Attack: attack, Packets: d.packets})
		for _, m := range d.boxes[0].waiting {
			if len(m.Lines) > 10 {
				d.t.Errorf("%d lines:\n%s", len(m.Lines), m.Text())
			}
			subjects = append(subjects, m.Subject)
		}
		d.boxes[0].waiting = nil
	}
	return subjects
}

func (d *desk) want(got []string, want ...string) {
	d.t.Helper()
	if strings.Join(got, "|") != strings.Join(want, "|") {
		d.t.Errorf("at %s:\n got %q\nwant %q", d.now.Format("Mon 15:04"), got, want)
	}
}

func TestListing(t *testing.T) {
	d := newDesk(t)
	x := Trouble{Topic: listed, Key: "x", Text: "x is listed"}
	d.want(d.pass(time.Hour, x), "needs you: own address on a DNS list")
	d.restart()
	d.want(d.pass(5*time.Hour, x))
	d.want(d.pass(20 * time.Minute))
	d.restart() // an agent that has just started knows nothing yet
	d.want(d.pass(20 * time.Minute))
	d.want(d.pass(20*time.Minute), "over after 6 h 20 min: own address on a DNS list")
	d.want(d.pass(48 * time.Hour))
}

// TestFlapping: a log that comes and goes all day makes few messages, and one that is away for a moment none.
func TestFlapping(t *testing.T) {
	d := newDesk(t)
	x := Trouble{Topic: logs, Key: "x"}
	d.want(d.pass(time.Minute, x))
	d.want(d.pass(2 * time.Hour))
	var all []string
	for range 40 { // for 20 hours
		all = append(all, d.pass(10*time.Minute, x)...)
		all = append(all, d.pass(20*time.Minute)...)
	}
	d.want(all, "needs you: mail log not read")
	d.want(d.pass(time.Hour), "over after 19 h 40 min: mail log not read")
	all = nil
	for range 24 { // slowly, for two days
		all = append(all, d.pass(time.Hour, x)...)
		all = append(all, d.pass(time.Hour)...)
	}
	if len(all) > 8 {
		t.Errorf("%d messages: %q", len(all), all)
	}
}

// TestMany: what happens at once is one message, and what follows soon is one more.
func TestMany(t *testing.T) {
	d := newDesk(t)
	var many []Trouble
	for i := range 300 {
		many = append(many, Trouble{Topic: listed, Key: fmt.Sprint(i), Text: fmt.Sprint("listed: ", i)})
	}
	d.want(d.pass(time.Minute, many[:200]...), "needs you: own address on a DNS list (200)")
	d.want(d.pass(58*time.Minute, many...))
	d.want(d.pass(2*time.Minute, many...), "needs you: own address on a DNS list (100)")
	d.want(d.pass(time.Hour), "over after 1 h 1 min: own address on a DNS list")
}

// TestSender: what happens once is told once, also if the agent restarts before it may.
func TestSender(t *testing.T) {
	d := newDesk(t)
	d.Happened(d.now, Trouble{Topic: sender, Key: "192.0.2.1", Text: "192.0.2.1 is blocked"})
	d.want(d.pass(time.Minute), "needs you: sender with accepted mail blocked")
	d.Happened(d.now, Trouble{Topic: sender, Key: "192.0.2.2", Text: "192.0.2.2 is blocked"})
	d.restart()
	d.want(d.pass(2*time.Hour), "needs you: sender with accepted mail blocked")
	d.want(d.pass(50 * time.Hour))
}

func (d *desk) block(n int, each time.Duration) (all []string) {
	for i := range n {
		d.blocked++
		d.Blocked(netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(d.blocked / 256), byte(d.blocked)}), 32), d.now, true)
		if i%100 == 99 {
			all = append(all, d.pass(each)...)
		}
	}
	return all
}

// TestAttack: 10,000 blocks make one message, and the figures in it are true.
func TestAttack(t *testing.T) {
	d := newDesk(t)
	d.want(append(d.block(10_000, 30*time.Second), d.pass(time.Hour)...),
		"under attack: 600 sources blocked, from 3 networks; held, nothing to do", "over after 1 h: attack")

	d = newDesk(t)
	for range 30 { // an hour each, with 60 blocks
		for range 60 {
			d.block(1, 0)
			d.want(d.pass(time.Minute))
		}
	}
	d.restart()
	d.want(append(d.block(2000, 30*time.Second), d.pass(5*time.Minute)...), "under attack: 120 times the usual, from 2 networks; held, nothing to do")
	if !strings.Contains(d.diary.Records["attack "].Text, " 2,000 sources blocked") {
		t.Errorf("%q", d.diary.Records["attack "].Text)
	}
}

// TestDrops: the kernel's counter goes on over a restart of the agent, and begins anew with new tables.
func TestDrops(t *testing.T) {
	d := newDesk(t)
	d.packets = 50_000_000 // of the time before
	d.want(d.pass(time.Hour))
	d.packets += 1000
	d.want(d.pass(time.Hour))
	d.restart()
	d.packets += 30_000_000
	d.want(d.pass(time.Hour))
	d.packets = 500
	d.want(d.pass(time.Hour))
	if d.week.Dropped != 30_001_500 {
		t.Errorf("%d dropped", d.week.Dropped)
	}
	d.packets += 1_000_000
	d.want(d.pass(time.Hour), "under attack: 1.0 million packets dropped; held, nothing to do", "over after 10 min: attack")
}

func TestWeek(t *testing.T) {
	d := newDesk(t)
	d.Count(Count{LetIn: 2, Spared: 7})
	d.block(12, 0)
	d.want(d.pass(4*day + 17*time.Hour + 59*time.Minute)) // Monday 06:59 there
	d.Look(began.Add(4*day+18*time.Hour), View{Next: "look\nhere"})
	m := d.boxes[0].waiting
	if len(m) != 1 || !m[0].Act || m[0].Subject != "weekly: 12 blocked, 2 let in by hand" || !strings.Contains(m[0].Text(), "Next step: look here\n") {
		b, _ := json.Marshal(m)
		t.Fatalf("%s", b)
	}
	d.boxes[0].waiting = nil
	d.now = began.Add(4*day + 18*time.Hour)
	d.restart()
	d.want(d.pass(7*day - time.Minute))
	d.want(d.pass(time.Minute), "weekly: 0 blocked, 0 let in by hand")
}

// TestCluster: fifty members see the same, each at another time, and one of them tells of it.
func TestCluster(t *testing.T) {
	shared := &Topic{Name: "shared", Subject: "all see it", Shared: true}
	var members []*desk
	for i := range 50 {
		d := newDesk(t)
		d.o.Topics = append(d.o.Topics, shared)
		d.now = d.now.Add(time.Duration(i*7%30) * time.Second)
		members = append(members, d)
	}
	var all []string
	pass := func(looks int, troubles ...Trouble) {
		for range looks {
			for i, d := range members {
				o := Others{Told: map[uint32]bool{0: true}, Wait: min(time.Duration(i)*time.Minute, 10*time.Minute)}
				for _, other := range members {
					if other != d {
						for _, mark := range other.Told() {
							o.Told[mark] = true
						}
					}
				}
				d.now = d.now.Add(30 * time.Second)
				d.Look(d.now, View{Troubles: troubles, Attack: attack, Others: o})
				for _, m := range d.boxes[0].waiting {
					all = append(all, fmt.Sprint(i, " ", m.Subject))
				}
				d.boxes[0].waiting = nil
			}
		}
	}
	pass(100, Trouble{Topic: shared, Key: "x"}, Trouble{Topic: listed})
	if len(all) != 51 || !slices.Contains(all, "0 all see it") {
		t.Errorf("%d messages: %q", len(all), all)
	}
	all = nil
	members = append(members[:20], members[21:]...) // a silent one is gone
	pass(100, Trouble{Topic: listed})
	if len(all) != 1 || all[0] != "0 over after 50 min: all see it" {
		t.Errorf("%d messages: %q", len(all), all)
	}
}

// TestToldNobody: a member whose messages do not arrive does not keep the others silent.
func TestToldNobody(t *testing.T) {
	shared := &Topic{Name: "shared", Subject: "attack", Shared: true}
	d := newDesk(t)
	d.o.Topics = []*Topic{shared}
	d.Look(d.now, View{Troubles: []Trouble{{Topic: shared}}, Attack: attack})
	if marks := d.Told(); len(d.boxes[0].waiting) != 1 || len(marks) > 0 {
		t.Errorf("%d messages wait, and the others hear %v", len(d.boxes[0].waiting), marks)
	}
	d.tried(d.boxes[0], d.boxes[0].waiting[0], errors.New("the mail server is full"), d.now)
	if marks := d.Told(); len(marks) > 0 {
		t.Errorf("it failed, and the others hear %v", marks)
	}
	d.tried(d.boxes[0], d.boxes[0].waiting[0], nil, d.now)
	if marks := d.Told(); !slices.Equal(marks, []uint32{markOf("shared ")}) {
		t.Errorf("it is delivered, and the others hear %v", marks)
	}
}

// TestOtherIsOver: another member has told of an attack, and that it is over. Here it goes on, so people hear of it.
func TestOtherIsOver(t *testing.T) {
	shared := &Topic{Name: "shared", Subject: "attack", Shared: true}
	d := newDesk(t)
	d.o.Topics = []*Topic{shared}
	trouble := Trouble{Topic: shared}
	look := func(time_ time.Duration, others Others) (subjects []string) {
		for end := d.now.Add(time_); d.now.Before(end); {
			d.now = d.now.Add(30 * time.Second)
			d.Look(d.now, View{Troubles: []Trouble{trouble}, Attack: attack, Others: others})
		}
		for _, m := range d.boxes[0].waiting {
			subjects = append(subjects, m.Subject)
		}
		d.boxes[0].waiting = nil
		return subjects
	}
	told := Others{Told: map[uint32]bool{markOf("shared "): true}, Wait: time.Minute}
	d.want(look(3*time.Hour, told))
	d.want(look(20*time.Minute, Others{})) // the other member restarts
	d.want(look(3*time.Hour, told))
	d.want(look(takeOver, Others{Wait: time.Minute}))
	d.want(look(2*time.Minute, Others{Wait: time.Minute}), "attack")
	d.want(look(2*time.Hour, Others{}))
	trouble.Key = "something else"
	d.want(look(time.Hour, told), "attack", "over after 9 h 22 min: attack")
}

// TestBroken: what cannot be read is forgotten, and stored times of a wrong clock do no harm.
func TestBroken(t *testing.T) {
	d := newDesk(t)
	d.start([]byte(`{"diary": 7}`))
	d.want(d.pass(time.Minute, Trouble{Topic: listed}), "needs you: own address on a DNS list")
	d.now = d.now.Add(-1000 * day)
	d.want(d.pass(time.Hour, Trouble{Topic: listed}))
	d.want(d.pass(time.Hour), "over after less than a minute: own address on a DNS list")
	d.want(d.pass(time.Minute, Trouble{Topic: logs}, Trouble{Topic: listed, Key: "other"}), "needs you: own address on a DNS list")
}

func TestSpan(t *testing.T) {
	for d, want := range map[time.Duration]string{
		20 * time.Second: "less than a minute", 59 * time.Minute: "59 min", time.Hour: "1 h", 90 * time.Minute: "1 h 30 min",
		23*time.Hour + 59*time.Minute: "23 h 59 min", day: "1 day 0 h", 49 * time.Hour: "2 days 1 h", -time.Hour: "less than a minute",
	} {
		if got := Span(d); got != want {
			t.Errorf("%s is %q, not %q", d, got, want)
		}
	}
}

func TestClean(t *testing.T) {
	for s, want := range map[string]string{
		"a\r\nBcc: x@example.org": "a Bcc: x@example.org", "a\x1b[31mb\x00": "a [31mb", "\u202egnp.exe\u200b": "gnp.exe", "\xff\xfeä": "ä",
		strings.Repeat("ä", 50): strings.Repeat("ä", 29) + "…",
	} {
		if got := Clean(s, 30); got != want {
			t.Errorf("%q is %q, not %q", s, got, want)
		}
	}
}

// TestLate: nobody is called for what was over before the message could be delivered.
func TestLate(t *testing.T) {
	d := newDesk(t)
	x, y := Trouble{Topic: listed, Key: "x", Text: "x is listed"}, Trouble{Topic: listed, Key: "y", Text: "y is listed"}
	look := func(span time.Duration, list ...Trouble) (subjects []string) {
		for end := d.now.Add(span); d.now.Before(end); d.now = d.now.Add(30 * time.Second) {
			d.Look(d.now, View{Troubles: list, Attack: attack})
		}
		for _, m := range d.boxes[0].waiting {
			subjects = append(subjects, m.Subject)
		}
		return subjects
	}
	d.want(look(time.Hour, x, y), "needs you: own address on a DNS list (2)")
	d.want(look(time.Hour, y), "needs you: own address on a DNS list (2)", "over after 1 h: own address on a DNS list")
	d.want(look(time.Hour), "over after 1 h: own address on a DNS list", "over after 2 h: own address on a DNS list")
}
