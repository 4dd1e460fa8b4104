package flood

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/bpf"
)

// Whether a server is flooded or only busy depends on the sessions in its processes, however many wait for one.
func TestClientsThatWaitBehindPostscreenDoNotCount(t *testing.T) {
	const processes = 20
	detector := Detector{ProcessLimit: processes, RejectsExcess: true, Screens: true}

	for idle := range processes + 1 {
		for _, waiting := range []int{0, 1, processes, 10 * processes} {
			// The processes without an idle client are looking up their client's name.
			var list []*session
			for i := range processes + waiting {
				s := &session{
					Session:  sessions.Session{Accepted: true, ServerSentData: true, SentSegments: 1},
					class:    unknownClient,
					progress: new(progress),
				}
				process := bpf.ProcessBusy
				if i < idle {
					process = bpf.ProcessWaiting
				}
				s.interpret(process, 6*time.Second)
				s.advance(time.Minute, time.Time{}, time.Now())
				list = append(list, s)
			}

			got := new(progressTracker).usage(without(list, detector.awaitingSMTPD(list)), new(debts))
			if want := (usage{sessions: processes, wasteful: float64(idle)}); got != want {
				t.Errorf("usage with %d idle and %d waiting clients = %+v, want %+v", idle, waiting, got, want)
			}
		}
	}
}
