package flood

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/bpf"
)

// None of these is a flood: a brief queue, a queue that is draining, a hung server, or a server that is full of known
// senders.
func TestHarmlessAcceptQueueBacklogIsNotAFlood(t *testing.T) {
	for name, tt := range map[string]struct {
		accepted, queued, unknown [5]int // in consecutive samples
	}{
		"brief queue": {
			accepted: [5]int{50, 50, 50, 50, 50},
			queued:   [5]int{50, 0, 50, 0, 50},
			unknown:  [5]int{100, 50, 100, 50, 100},
		},
		"server starting": {
			accepted: [5]int{5, 30, 55, 80, 95},
			queued:   [5]int{95, 70, 45, 20, 5},
			unknown:  [5]int{100, 100, 100, 100, 100},
		},
		"hung server": {
			queued:  [5]int{90, 92, 95, 100, 100},
			unknown: [5]int{90, 92, 95, 100, 100},
		},
		"known senders": {
			accepted: [5]int{100, 100, 100, 100, 100},
			queued:   [5]int{50, 50, 50, 50, 50},
			unknown:  [5]int{75, 75, 75, 75, 75},
		},
	} {
		var d Detector
		now := time.Date(2026, 12, 21, 0, 0, 0, 0, time.UTC)
		for i, accepted := range tt.accepted {
			now = now.Add(FloodInterval)
			sample := Sample{
				Accepted:              accepted,
				RecentlyReplied:       accepted,
				Queued:                tt.queued[i],
				UnknownClientSessions: tt.unknown[i],
			}
			state := d.Observe(now, sample)
			if state.Active() {
				t.Errorf("%s: sample %d started a flood, want none", name, i)
			}
		}
	}
}

// Exim has 20 processes. While mail servers hold 16 of them, the last place goes to any priority that has less than its
// guaranteed part (a quarter for the normal one), and three stay free for known senders.
func TestGuaranteedPartHasRoomWithoutAcceptQueue(t *testing.T) {
	d := Detector{ProcessLimit: 20, RejectsExcess: true, state: State{Capacity: 20}}
	for _, tt := range []struct{ normalSessions, wantRoom int }{{0, 1}, {3, 1}, {4, 0}} {
		sample := Sample{Accepted: 16, UnknownClientSessions: 16}
		sample.Held[bpf.PriorityHighest] = 16 - tt.normalSessions
		sample.Held[bpf.PriorityNormal] = tt.normalSessions

		const fullShare = 1
		if got := d.admissionLimit(bpf.PriorityNormal, fullShare, sample).Retries; got != tt.wantRoom {
			t.Errorf("with %d sessions of the normal priority: room for %d more, want %d",
				tt.normalSessions, got, tt.wantRoom)
		}
	}
}

// Eighty recipients of a mailing list make callouts at once. It is not a flood if a busy host drains the queue within a
// second, but it is one if the queue does not shrink.
func TestBurstIsFloodOnlyIfQueueDoesNotShrink(t *testing.T) {
	for _, tt := range []struct {
		waiting []int // length of the queue in consecutive samples
		flood   bool
	}{
		{[]int{8, 70, 60, 45, 30, 18, 18, 17, 12, 6}, false},
		{[]int{70, 60, 50, 30, 18, 18, 17, 12}, false},
		{[]int{8, 70, 75, 80}, true},
		{[]int{70, 68, 72}, true},
	} {
		d := Detector{ProcessLimit: 100}
		now := time.Unix(0, 0)
		for i, n := range tt.waiting {
			now = now.Add(SuspectedFloodInterval)
			accepted := 20 + 3*i // the server keeps starting processes
			sample := Sample{Accepted: accepted, RecentlyReplied: 20, Queued: n, UnknownClientSessions: accepted + n}
			d.Observe(now, sample)
		}

		if d.Active() != tt.flood {
			t.Errorf("after the queue lengths %v, Active = %t, want %t", tt.waiting, d.Active(), tt.flood)
		}
	}
}

// A server that is full of unknown clients is flooded only while their sessions bring no mail. A sudden burst starts
// flood mode at once, and it ends after a few seconds if the burst turns out to be mail.
func TestBusyServerIsNotFlooded(t *testing.T) {
	const never = 99
	for name, tt := range map[string]struct {
		isBurst    bool
		wastedFrom int    // second from which most sessions bring no mail
		want       string // "x" for each second in flood mode
	}{
		"backlog":       {wastedFrom: never, want: "........"},
		"slow flood":    {wastedFrom: 2, want: "..xxxxxx"},
		"burst of mail": {isBurst: true, wastedFrom: never, want: "xxxxxx.."},
		"burst of bots": {isBurst: true, wastedFrom: 2, want: "xxxxxxxx"},
	} {
		d := Detector{ProcessLimit: 20, RejectsExcess: true}
		got := []byte("........")
		for second := range got {
			sample := Sample{Accepted: 20, UnknownClientSessions: 20, Full: true}
			sample.OnlyBusy = second < tt.wastedFrom
			sample.MayBeFlood = tt.isBurst && second == 0
			state := d.Observe(time.Unix(int64(second), 0), sample)
			if state.Active() {
				got[second] = 'x'
			}
		}

		if string(got) != tt.want {
			t.Errorf("%s: flood mode by second is %s, want %s", name, got, tt.want)
		}
	}
}

func TestServerWithoutQueueOrRoomAdmitsNobody(t *testing.T) {
	d := Detector{ProcessLimit: 20, RejectsExcess: true, state: State{Capacity: 20}}
	sample := Sample{Accepted: 20, UnknownClientSessions: 20}
	if got := d.admissionLimit(bpf.PriorityNormal, fullShare, sample); got != (bpf.AdmissionLimit{}) {
		t.Errorf("the limit is %+v, want the zero value", got)
	}
}

// While clients are still turned away, it is unknown whether the bots have left.
func TestFloodLastsUntilAllClientsAreAdmitted(t *testing.T) {
	d := Detector{ProcessLimit: 20, RejectsExcess: true}
	now := time.Unix(1e9, 0)
	observe := func(sample Sample, period time.Duration) (isActive bool) {
		for end := now.Add(period); now.Before(end); now = now.Add(FloodInterval) {
			state := d.Observe(now, sample)
			isActive = state.Active()
		}
		return isActive
	}

	flooded := Sample{Accepted: 20, UnknownClientSessions: 20, Full: true}
	flooded.Held[bpf.PriorityNormal] = 20
	observe(flooded, 10*time.Second)

	// The unknown clients fill their quota exactly, so their share does not rise.
	atQuota := Sample{Accepted: 15, UnknownClientSessions: 15}
	atQuota.Held[bpf.PriorityNormal] = 15
	if !observe(atQuota, 2*floodEndDelay) {
		t.Error("the flood has ended while the share is low, want it to last")
	}
	if observe(Sample{}, 4*floodEndDelay) {
		t.Error("the flood lasts on an idle server, want it to end")
	}
}
