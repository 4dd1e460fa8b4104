package discover

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

func TestMessageIsSameInEveryForm(t *testing.T) {
	for _, text := range []string{
		"2026-01-31T12:00:00.5+01:00 mx1 postfix/smtpd[7]: warning: a[192.0.2.1]\tb",
		"Jan 31 12:00:00 mx1 postfix/smtpd[7]: warning: a[192.0.2.1]#011b",
		"Jan 31 12:00:00 mx1 postfix/smtpd[7]: message repeated 3 times: [ warning: a[192.0.2.1]]",
		"<22>1 2026-01-31T12:00:00Z mx1 postfix/smtpd 7 - -  warning: a[192.0.2.1]",
	} {
		if got, want := newLine([]byte(text), time.Time{}).message, "warning: a[192.0.2.1"; got != want {
			t.Errorf("message of %q = %q, want %q", text, got, want)
		}
	}
}

// A bot repeats a few messages, and the file has whole seconds. Either log can still continue where the other ends.
func TestFindEndAmongRepeatedMessages(t *testing.T) {
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		period := 1 + random.IntN(5)
		at := time.Unix(1e9, 0)

		var inJournal, inFile []line
		for i := range 400 {
			at = at.Add(time.Duration(1+random.IntN(20)) * time.Millisecond)
			l := newLine(fmt.Appendf(nil, "Jan 31 12:00:00 mx1 postfix/smtpd[7]: message %d", i%period), at)
			l.bytesAfter = i
			inJournal = append(inJournal, l)
			l.time = at.Truncate(time.Second)
			inFile = append(inFile, l)
		}

		want := 200 + random.IntN(200)
		forged := newLine([]byte("Jan 31 12:00:00 mx1 postfix/smtpd[7]: forged"), inFile[want].time)
		afterFile, _ := findEnd(append(inFile[:want+1:want+1], forged), inJournal)
		afterJournal, _ := findEnd(inJournal[:want+1], inFile)
		if afterFile.bytesAfter != want || afterJournal.bytesAfter != want {
			t.Errorf("seed %d: found lines %d and %d, want %d",
				seed, afterFile.bytesAfter, afterJournal.bytesAfter, want)
		}
	}
}

func TestLinesInAnotherTimeZoneGetTheirRealTime(t *testing.T) {
	end := time.Date(2026, time.January, 20, 12, 0, 0, 0, time.Local)
	want := end.Add(-time.Minute)
	for _, offset := range []time.Duration{0, -8 * time.Hour, 5*time.Hour + 45*time.Minute} {
		s := logSample{mtime: end.Add(time.Second)}
		for _, at := range []time.Time{want, end} {
			s.text = fmt.Appendf(s.text, "%s mx1 postfix/smtpd[7]: hello\n", at.Add(offset).Format(time.Stamp))
		}
		if got := s.lines()[0].time; !got.Equal(want) {
			t.Errorf("with an offset of %s, the first line is from %s, want %s", offset, got, want)
		}
	}
}
