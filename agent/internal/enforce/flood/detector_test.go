package flood

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/bpf"
)

// None of these is a flood: a brief queue, a queue that is draining, a hung server, or a server that is full of known
// senders.
func TestHarmlessAcceptQueueBacklogIsNotAFlood(t *testing.T) {
	for name, samples := range map[string][]Sample{
		"brief queue":     {{Accepted: 50, RecentlyReplied: 50, Queued: 50, UnknownClientSessions: 100}, {Accepted: 50, RecentlyReplied: 50, Queued: 0, UnknownClientSessions: 50}, {Accepted: 50, RecentlyReplied: 50, Queued: 50, UnknownClientSessions: 100}, {Accepted: 50, RecentlyReplied: 50, Queued: 0, UnknownClientSessions: 50}, {Accepted: 50, RecentlyReplied: 50, Queued: 50, UnknownClientSessions: 100}},
		"server starting": {{Accepted: 5, RecentlyReplied: 5, Queued: 95, UnknownClientSessions: 100}, {Accepted: 30, RecentlyReplied: 30, Queued: 70, UnknownClientSessions: 100}, {Accepted: 55, RecentlyReplied: 55, Queued: 45, UnknownClientSessions: 100}, {Accepted: 80, RecentlyReplied: 80, Queued: 20, UnknownClientSessions: 100}, {Accepted: 95, RecentlyReplied: 95, Queued: 5, UnknownClientSessions: 100}},
		"hung server":     {{Accepted: 0, RecentlyReplied: 0, Queued: 90, UnknownClientSessions: 90}, {Accepted: 0, RecentlyReplied: 0, Queued: 92, UnknownClientSessions: 92}, {Accepted: 0, RecentlyReplied: 0, Queued: 95, UnknownClientSessions: 95}, {Accepted: 0, RecentlyReplied: 0, Queued: 100, UnknownClientSessions: 100}, {Accepted: 0, RecentlyReplied: 0, Queued: 100, UnknownClientSessions: 100}},
		"known senders":   {{Accepted: 100, RecentlyReplied: 100, Queued: 50, UnknownClientSessions: 75}, {Accepted: 100, RecentlyReplied: 100, Queued: 50, UnknownClientSessions: 75}, {Accepted: 100, RecentlyReplied: 100, Queued: 50, UnknownClientSessions: 75}, {Accepted: 100, RecentlyReplied: 100, Queued: 50, UnknownClientSessions: 75}, {Accepted: 100, RecentlyReplied: 100, Queued: 50, UnknownClientSessions: 75}},
	} {
		w := newSimulation(100, FloodInterval.Seconds())
		for _, c := range samples {
			w.now += w.tick
			if s := w.detector.Observe(w.time(), c); s.Active() {
				t.Errorf("%s: detected as a flood", name)
			}
		}
	}
}

// Exim has 20 processes. While mail servers hold 16 of them, the last place goes to any priority that has less than its
// guaranteed part, and three stay free for known senders.
func TestGuaranteedPartHasRoomWithoutAcceptQueue(t *testing.T) {
	d := Detector{ProcessLimit: 20, RejectsExcess: true, state: State{Capacity: 20}}
	for normal, want := range map[int]int{0: 1, 3: 1, 4: 0} {
		c := Sample{Accepted: 16, UnknownClientSessions: 16}
		c.Held[bpf.PriorityHighest], c.Held[bpf.PriorityNormal] = 16-normal, normal
		if got := d.admissionLimit(bpf.PriorityNormal, 1, c).Retries; got != want {
			t.Errorf("with %d sessions of the normal priority: room for %d more, want %d", normal, got, want)
		}
	}
}

// Eighty recipients of a mailing list make callouts at once. It is not a flood if a busy host drains the queue within a
// second, but it is one if the queue does not shrink.
func TestBurstIsFloodOnlyIfQueueDoesNotShrink(t *testing.T) {
	for _, c := range []struct {
		waiting []int
		flood   bool
	}{{[]int{8, 70, 60, 45, 30, 18, 18, 17, 12, 6}, false}, {[]int{70, 60, 50, 30, 18, 18, 17, 12}, false}, {[]int{8, 70, 75, 80}, true}, {[]int{70, 68, 72}, true}} {
		w := Detector{ProcessLimit: 100}
		now := time.Unix(0, 0)
		for i, n := range c.waiting {
			now = now.Add(SuspectedFloodInterval)
			w.Observe(now, Sample{Accepted: 20 + 3*i, RecentlyReplied: 20, Queued: n, UnknownClientSessions: 20 + 3*i + n})
		}
		if w.Active() != c.flood {
			t.Errorf("queue lengths %v: flood %v", c.waiting, w.Active())
		}
	}
}

func TestBusyServerIsNotFlooded(t *testing.T) {
	for name, c := range map[string]struct {
		isBurst    bool
		wastedFrom int    // second from which most sessions bring no mail
		want       string // flood mode in each second
	}{
		"backlog":       {false, 99, "........"},
		"slow flood":    {false, 2, "..xxxxxx"},
		"burst of mail": {true, 99, "xxxxxx.."},
		"burst of bots": {true, 2, "xxxxxxxx"},
	} {
		d := Detector{ProcessLimit: 20, RejectsExcess: true}
		got := []byte("........")
		for second := range got {
			sample := Sample{Accepted: 20, UnknownClientSessions: 20, Full: true}
			sample.OnlyBusy = second < c.wastedFrom
			sample.MayBeFlood = c.isBurst && second == 0
			if d.Observe(time.Unix(int64(second), 0), sample).Active() {
				got[second] = 'x'
			}
		}
		if string(got) != c.want {
			t.Errorf("%s: flood mode by second is %s, want %s", name, got, c.want)
		}
	}
}
