package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// TestParole: a partner's real mail server, known from earlier days, is blocked by mistake. Its queue tries again, and its mail arrives by itself,
// here after seconds in place of minutes. With tell_blocked it gets the chance, and hears nothing.
func TestParole(t *testing.T) {
	runFirst(t)
	fast := hurried(t, 60)
	for name, config := range map[string]string{"silent": "big_senders: false\n", "tell_blocked": answering} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, lab.Options{}, config)
			r.programs = fast
			from := lab.Sources(lab.Attack4, 100)[50]
			r.remembers(from.String(), 9)
			if name == "silent" {
				r.start()
			} else {
				r.startTelling()
			}
			lab.Dictionary(t.Context(), r.top.Net, from, mx, lab.DictionaryOptions{Talk: brief, Recipients: 200})
			if w := r.awaitBlock(from); !strings.Contains(w.Parole, "on 9 days before") {
				t.Fatalf("%q", w.Parole)
			}
			s := mailers[0].start(r, from)
			s.do(s.send)
			began, tried := time.Now(), time.Now()
			r.eventually("the mail arrives", func() bool {
				if time.Since(tried) > 2*time.Second {
					s.do(s.again)
					tried = time.Now()
				}
				b, _ := os.ReadFile(r.mta.LogPath())
				return strings.Contains(string(b), "from=<a@example.net>") && strings.Contains(string(b), "status=sent")
			})
			t.Logf("after %v, which stands for %v", time.Since(began).Round(time.Second), 60*time.Since(began).Round(time.Second))
			r.eventually("the block has ended", func() bool { return !r.why(from).Decision.Drop })
			if w := r.why(from); len(w.History) == 0 || !strings.Contains(w.History[0].Detail, "accepted on parole") {
				t.Errorf("%+v", w.History)
			}
			if told := r.status().Told; told != nil && told.Heard > 0 {
				t.Errorf("it also heard why: %+v", told)
			}
		})
	}
}

// remembers writes into the mail server's log that mail of an address was accepted on each of the last days.
func (r *rig) remembers(from string, days int) {
	r.t.Helper()
	var lines []string
	for day := days; day > 0; day-- {
		at, q := time.Now().AddDate(0, 0, -day).Format("Jan _2 15:04:05"), fmt.Sprintf("4F%08X", day)
		lines = append(lines,
			fmt.Sprintf("%s mx postfix/smtpd[1]: %s: client=mail.example.net[%s]", at, q, from),
			fmt.Sprintf("%s mx postfix/qmgr[1]: %s: from=<b@example.net>, size=900, nrcpt=1 (queue active)", at, q),
			fmt.Sprintf("%s mx postfix/lmtp[1]: %s: to=<user%d@example.org>, relay=local, delay=1, delays=0/0/0/1, dsn=2.0.0, status=sent (delivered)", at, q, day))
	}
	now, err := os.ReadFile(r.mta.LogPath())
	if err != nil {
		r.t.Fatal(err)
	}
	f, err := os.OpenFile(r.mta.LogPath(), os.O_WRONLY, 0)
	if err != nil {
		r.t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt([]byte(strings.Join(lines, "\n")+"\n"+string(now)), 0); err != nil {
		r.t.Fatal(err)
	}
}
