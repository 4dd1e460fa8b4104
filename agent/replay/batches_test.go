package replay

import (
	"fmt"
	"testing"
	"time"
)

// guessAtPostfix logs n new unknown recipients in one smtpd process, each after a delay.
func (s *scenario) guessAtPostfix(pid, n int, delay time.Duration) {
	for range n {
		s.at = s.at.Add(delay)
		line := unknownRecipientLine("192.0.2.7", fmt.Sprint("guess", len(s.lines)))
		s.logf(fmt.Sprintf("postfix/smtpd[%d]", pid), "%s", line)
	}
}

// guessAtExim logs n new unknown recipients at 50 a second, without a PID.
func (s *scenario) guessAtExim(n int) {
	for range n {
		s.at = s.at.Add(20 * time.Millisecond)
		s.logf("exim", "H=(h) [192.0.2.7] F=<s@example.net> rejected RCPT <guess%d@example.org>: Unrouteable address",
			len(s.lines))
	}
}

// In each case, the tenth guess causes the block.
func TestRestOfBatchIsNotPrevented(t *testing.T) {
	for _, tt := range []struct {
		name          string
		attack        func(*scenario)
		wantPrevented int
	}{
		{"one batch", func(s *scenario) { s.guessAtExim(100) }, 0},
		{"flood without sessions", func(s *scenario) { s.guessAtExim(maxBatchSize + 30) }, 30},
		{"one guess a second", func(s *scenario) { s.guessAtPostfix(1, 20, time.Second) }, 10},
		{"second batch", func(s *scenario) {
			s.guessAtExim(100)
			s.at = s.at.Add(5 * time.Second)
			s.guessAtExim(100)
		}, 100},
		{"delayed replies", func(s *scenario) {
			s.guessAtPostfix(1, 10, 0)
			s.guessAtPostfix(1, 10, time.Second)
		}, 0},
		{"parallel batches", func(s *scenario) {
			for i := range 20 {
				s.guessAtPostfix(1+i%2, 1, 0)
			}
		}, 0},
		{"next session in another process", func(s *scenario) {
			s.guessAtPostfix(1, 15, 0)
			s.guessAtPostfix(2, 7, 0)
		}, 7},
		{"next session in the same process", func(s *scenario) {
			s.guessAtPostfix(1, 15, 0)
			s.logf("postfix/smtpd[1]", "connect from unknown[192.0.2.7]")
			s.guessAtPostfix(1, 7, 0)
		}, 7},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScenario()
			tt.attack(s)

			r := replayLines(t, s.lines)
			if len(r.blocks) != 1 {
				t.Fatalf("got %d blocks, want 1", len(r.blocks))
			}
			if got := r.blocks[0].LaterOffences; got != tt.wantPrevented {
				t.Errorf("LaterOffences = %d, want %d", got, tt.wantPrevented)
			}
		})
	}
}

func TestFailedTrialIncludesWholeBatch(t *testing.T) {
	const visits, size = 12, 100
	s := newScenario()
	for range 1 + visits {
		s.guessAtExim(size)
		s.at = s.at.Add(30 * time.Minute)
	}

	r := replayLines(t, s.lines)
	if len(r.blocks) != 1 || len(r.blocks[0].Trials) == 0 {
		t.Fatalf("got the blocks %+v, want one with trials", r.blocks)
	}

	b := r.blocks[0]
	if want := (visits - len(b.Trials)) * size; b.LaterOffences != want {
		t.Errorf("LaterOffences = %d after %d trials, want %d", b.LaterOffences, len(b.Trials), want)
	}
	if got := b.Trials[0].Until.Sub(b.Trials[0].From); got != 2*time.Second {
		t.Errorf("the first trial lasts %s, want the 2s of its batch", got)
	}
}
