package complaints

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/detect/score"
)

func TestHasEnoughLeft(t *testing.T) {
	since := time.Date(2030, 3, 1, 12, 0, 0, 0, time.UTC)
	const ms = time.Millisecond
	made := func(user uint64, after time.Duration, points float64) pastComplaint {
		record := complaintRecord{Reporter: Reporter{NodeHash: user}, At: since.Add(after), Weight: points / 5}
		return pastComplaint{complaintRecord: record}
	}
	withdrawn := func(p pastComplaint, after time.Duration) pastComplaint {
		p.WithdrawnAt = since.Add(after)
		return p
	}
	first := made(1, -23*time.Hour, 50)
	second := made(2, 300*ms, 50) // the start of the block is rounded down

	tests := []struct {
		name              string
		points, reporters int // of the block
		history           []pastComplaint
		want              bool
	}{
		{"nothing is withdrawn", 100, 2, []pastComplaint{first, second}, true},
		{"one is withdrawn after it has expired", 100, 2, []pastComplaint{withdrawn(first, 2*day), second}, false},
		{"the last is withdrawn", 100, 2, []pastComplaint{first, withdrawn(second, time.Hour)}, false},
		{"the other is unknown", 100, 2, []pastComplaint{withdrawn(first, time.Hour)}, false},
		{"unknown ones are enough", 150, 3, []pastComplaint{withdrawn(first, time.Hour)}, true},
		{"a later one replaces it", 100, 2, []pastComplaint{withdrawn(first, day), second, made(3, time.Hour, 50)}, true},
		{"one of the same second", 100, 2, []pastComplaint{withdrawn(first, day), second, made(3, 600*ms, 50)}, true},
		{"a later one is too weak", 100, 2, []pastComplaint{withdrawn(first, day), second, made(3, time.Hour, 15)}, false},
		{"a weak one is withdrawn", 115, 3, []pastComplaint{first, withdrawn(made(3, -time.Hour, 15), day), second}, true},
		{"only a later one is known", 100, 2, []pastComplaint{withdrawn(made(3, time.Hour, 50), day)}, true},
		{"one withdrawn before the block", 100, 2, []pastComplaint{withdrawn(first, -time.Hour)}, true},
		{"one expired before the block", 100, 2, []pastComplaint{withdrawn(made(3, -day, 50), time.Hour)}, true},
		{"made again", 100, 2, []pastComplaint{withdrawn(first, time.Hour), second, made(1, 2*time.Hour, 50)}, true},
		{"one user counts once", 100, 2, []pastComplaint{first, withdrawn(second, day), made(1, 2*time.Hour, 50)}, false},
		{"the peer has a lower threshold", 60, 2, []pastComplaint{withdrawn(made(3, time.Hour, 50), day)}, true},
	}
	for _, tt := range tests {
		summary := score.Summary{
			Category: rules.CategorySpam,
			Points:   tt.points,
			Rules:    []score.SummaryRule{{Rule: rules.Complaint, Times: tt.reporters, Points: tt.points}},
		}
		b := block.Entry{Since: since, Grounds: summary.Encode()}
		if got := hasEnoughLeft(&b, tt.history, 100); got != tt.want {
			t.Errorf("%s: hasEnoughLeft = %t, want %t", tt.name, got, tt.want)
		}
	}
}
