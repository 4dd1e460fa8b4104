package accounts

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A story is a book with a clock.
type story struct {
	*testing.T
	book    *Tracker
	now     time.Time
	stopped map[netip.Addr]int
	cases   []control.AccountCase
}

func begin(t *testing.T) *story {
	return &story{T: t, book: New(30 * 24 * time.Hour), now: time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC), stopped: map[netip.Addr]int{}}
}

func (s *story) note(kind maillog.Kind, login, from string) (stopped bool) {
	return s.noteAddr(kind, login, netip.MustParseAddr(from))
}

func (s *story) noteAddr(kind maillog.Kind, login string, from netip.Addr) (stopped bool) {
	news := s.book.Note(&maillog.Event{Kind: kind, Login: []byte(login), Source: from, Time: s.now, Count: 1}, s.now)
	for _, a := range news.Stop {
		s.stopped[a]++
	}
	s.cases = append(s.cases, news.Cases...)
	return slices.Contains(news.Stop, sourceOf(from).addr())
}

func (s *story) logsIn(login, from string)     { s.note(maillog.AuthSuccess, login, from) }
func (s *story) fails(login, from string) bool { return s.note(maillog.AuthFailure, login, from) }
func (s *story) pass(d time.Duration)          { s.now = s.now.Add(d); s.book.Tick(s.now) }

// restart saves the book, and reads it as a new agent does.
func (s *story) restart() {
	s.Helper()
	stored := map[string][]byte{}
	s.book.Hurry()
	s.book.Save(func(name string, v []byte) { stored[name] = v }, s.now)
	s.book = New(30 * 24 * time.Hour)
	if err := s.book.Restore(func(name string) []byte { return stored[name] }, s.now); err != nil {
		s.Fatal(err)
	}
}

func (s *story) about(login string) (a control.Account) {
	s.Helper()
	list := s.book.About(login, s.now).Accounts
	if len(list) != 1 {
		s.Fatalf("%q: %+v", login, list)
	}
	return list[0]
}

// attacker returns one of many addresses.
func attacker(i int) netip.Addr {
	return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, 198<<24|18<<16+uint32(i))))
}

// guess lets so many addresses try once, within a minute.
func (s *story) guess(login string, first, n int) {
	for i := range n {
		s.now = s.now.Add(time.Minute / time.Duration(n))
		s.noteAddr(maillog.AuthFailure, login, attacker(first+i))
	}
}

// TestManyAddresses: from the second minute on no address of 2,000 has a second guess, and the owner is never kept out.
func TestManyAddresses(t *testing.T) {
	s := begin(t)
	for range 20 {
		s.logsIn("anna@example.org", "203.0.113.7")
		s.pass(24 * time.Hour)
	}
	s.guess("Anna@example.org", 0, 2000)
	if len(s.stopped) != 2000 {
		t.Errorf("%d of 2000 addresses are stopped after a minute", len(s.stopped))
	}
	if a := s.about("anna@example.org"); a.Guessed == nil || a.Guessed.Sources < 1800 || a.Guessed.Sources > 2200 || len(a.Cases) != 1 || a.Cases[0].Kind != control.CaseGuessed {
		t.Errorf("%+v", a)
	}
	if list := s.book.Guessed(s.now); len(list) != 1 || list[0].Login != "anna@example.org" {
		t.Errorf("%+v", list)
	}
	if s.fails("anna@example.org", "203.0.113.9") {
		t.Error("whoever mistypes once at home must wait")
	}
	for range 4 {
		s.fails("anna@example.org", "203.0.113.9")
	}
	s.logsIn("anna@example.org", "192.0.2.200") // at a hotel
	if len(s.cases) != 2 || s.cases[1].Kind != control.CaseNewNetwork {
		t.Errorf("%+v", s.cases)
	}
	if s.fails("anna@example.org", "192.0.2.200") {
		t.Error("who has logged in there must wait after one mistake")
	}
	s.pass(3 * time.Hour)
	if a := s.about("anna@example.org"); a.Guessed != nil || !a.Cases[1].Done || s.fails("anna@example.org", "192.0.0.1") {
		t.Errorf("three hours later: %+v", a)
	}
}

// TestHonest: nothing is a guess that these people do, and nobody of them has to wait while somebody else guesses.
func TestHonest(t *testing.T) {
	home, office := "203.0.113.7", "192.0.2.%d"
	for name, live := range map[string]func(s *story, minute int){
		"a family with five telephones and an old password, on mobile networks": func(s *story, minute int) {
			if minute%5 == 0 {
				for phone := range 5 {
					s.fails("anna", fmt.Sprintf("100.%d.%d.%d", 64+phone, minute/5%16, minute%250))
				}
			}
		},
		"the same with a new IPv6 network twenty times a day": func(s *story, minute int) {
			if minute%5 == 0 {
				for phone := range 5 {
					s.fails("anna", fmt.Sprintf("2001:db8:%x:%d::1", minute/72*5+phone, phone))
				}
			}
		},
		"the same at home": func(s *story, minute int) {
			if minute%5 == 0 {
				for range 5 {
					s.fails("anna", home)
				}
			}
		},
		"a company behind changing addresses after a change of the shared password": func(s *story, minute int) {
			for i := range 3 {
				s.fails("anna", fmt.Sprintf(office, (minute*3+i)%250))
			}
		},
		"a monitor": func(s *story, minute int) { s.logsIn("anna", "198.51.100.3") },
	} {
		t.Run(name, func(t *testing.T) {
			s := begin(t)
			for d := range 10 {
				s.logsIn("anna", home)
				s.logsIn("berta", home)
				s.logsIn("anna", fmt.Sprintf(office, d))
				s.pass(24 * time.Hour)
			}
			for minute := range 3 * 24 * 60 {
				live(s, minute)
				s.pass(time.Minute)
			}
			if len(s.cases) > 0 || len(s.stopped) > 0 {
				t.Fatalf("%+v, stopped %v", s.cases, s.stopped)
			}
			for hour := range 12 {
				s.guess("anna", 5000*hour, 2000)
				for minute := range 59 {
					if minute%5 == 0 { // an old telephone, beside his other account
						s.fails("anna", home)
						s.fails("anna", home)
					}
					s.pass(time.Minute)
				}
			}
			if n := s.stopped[netip.MustParseAddr(home)]; n > 0 {
				t.Errorf("home is shut out %d times", n)
			}
		})
	}
}

// TestNamedLate: Postfix before 3.10 tells of a failure without the name, and Dovecot names it a line later.
func TestNamedLate(t *testing.T) {
	s := begin(t)
	const sources = manySources * 5 / 4 // they are counted by a sketch, which may be some too low
	for i := range sources {
		s.noteAddr(maillog.AuthFailure, "", attacker(i))
		s.noteAddr(maillog.Other, "anna", attacker(i))
	}
	if a := s.about("anna"); a.Guessed == nil {
		t.Errorf("%d addresses guess, and the account is not guessed: %+v", sources, a)
	}
}

// TestSlowGuess: an address every minute is noticed on the same day.
func TestSlowGuess(t *testing.T) {
	s := begin(t)
	s.logsIn("anna", "203.0.113.7")
	for i := range 300 {
		s.noteAddr(maillog.AuthFailure, "anna", attacker(i<<8))
		s.pass(90 * time.Second)
	}
	if a := s.about("anna"); a.Guessed == nil || len(s.stopped) < 300-manyNetworks-10 {
		t.Errorf("%d addresses are stopped: %+v", len(s.stopped), a)
	}
}

// TestTries: five where others log in, and one everywhere else.
func TestTries(t *testing.T) {
	s := begin(t)
	s.logsIn("anna", "203.0.113.7")
	s.logsIn("berta", "192.0.2.7")
	s.logsIn("berta", "2001:db8:1:2::7")
	s.guess("anna", 0, 500)
	for from, want := range map[string]int{"192.0.2.99": 5, "2001:db8:1:ffff::1": 5, "2001:db8:2::1": 1, "192.0.3.99": 1, "203.0.113.99": 20} {
		n := 1
		for !s.fails("anna", from) {
			if n++; n > 100 {
				break
			}
		}
		if n != want {
			t.Errorf("%s has %d tries, want %d", from, n, want)
		}
	}
	if s.fails("berta", "192.0.3.98") {
		t.Error("another account is not guessed")
	}
}

// TestControlCharacters: no name with them is an account or gets a case.
func TestControlCharacters(t *testing.T) {
	s := begin(t)
	for _, login := range []string{"anna\x1b[2J", "anna\nberta", "anna\u202eatreb"} {
		s.logsIn(login, "203.0.113.7")
		s.guess(login, 0, 200)
		s.book.Open(control.AccountCase{Login: login, Kind: control.CaseComplaint, Since: s.now})
	}
	if a := s.book.About("", s.now); a.Known != 0 || len(a.Accounts) != 0 || len(s.cases)+len(s.book.cases) != 0 {
		t.Errorf("%+v, %+v", a, s.book.cases)
	}
}

// TestWebmail: a server from which several people log in is never stopped.
func TestWebmail(t *testing.T) {
	s := begin(t)
	for _, login := range []string{"anna", "berta", "carl"} {
		s.logsIn(login, "192.0.2.80")
	}
	for i := range 3000 {
		s.fails("anna", "192.0.2.80")
		s.fails("dora", "192.0.2.80")
		s.noteAddr(maillog.AuthFailure, "anna", attacker(i))
	}
	if n := s.stopped[netip.MustParseAddr("192.0.2.80")]; n > 0 || len(s.stopped) == 0 {
		t.Errorf("webmail is stopped %d times, %d others", n, len(s.stopped))
	}
}

// TestMadeUpNames: names without end push out neither an account nor what is counted of it.
func TestMadeUpNames(t *testing.T) {
	s := begin(t)
	s.logsIn("anna", "203.0.113.7")
	for i := range 40_000 {
		for j := range 3 {
			s.noteAddr(maillog.AuthFailure, fmt.Sprintf("made%dup", i), attacker(3*i+j))
		}
		if i%400 == 0 {
			s.noteAddr(maillog.AuthFailure, "anna", attacker(1<<17+i))
		}
	}
	if a := s.about("anna"); a.Guessed == nil || len(a.Networks) != 1 {
		t.Errorf("%+v", a)
	}
	if n := len(s.book.tallies.others.Counters()); n > otherPlaces || s.book.people.known != 1 {
		t.Errorf("%d names, %d accounts", n, s.book.people.known)
	}
}

// TestAttackerWithAnAccount: his logins do not make all his addresses known ones.
func TestAttackerWithAnAccount(t *testing.T) {
	s := begin(t)
	s.logsIn("anna", "203.0.113.7")
	s.guess("anna", 0, 200)
	twice := 0
	for i := range 200 {
		a := attacker(1<<16 + 256*i)
		s.noteAddr(maillog.AuthSuccess, "mallory", a)
		if !s.noteAddr(maillog.AuthFailure, "anna", a) {
			twice++
		}
	}
	if twice > newNetworksADay {
		t.Errorf("%d of 200 addresses have more than one try", twice)
	}
}

// TestMobileNetwork: while an account is guessed, its owner logs in from a network that many people use. That is no alarm. It is one for each account
// whose password somebody has found, even if he uses all of them from one network.
func TestMobileNetwork(t *testing.T) {
	s := begin(t)
	for i := range 5 {
		s.logsIn(fmt.Sprint("user", i), fmt.Sprintf("192.0.2.%d", i))
		s.logsIn(fmt.Sprint("owner", i), "203.0.113.7")
	}
	s.pass(time.Hour)
	for i := range 5 {
		s.guess(fmt.Sprint("owner", i), 0, 200)
	}
	s.cases = nil
	for i := range 5 {
		s.logsIn(fmt.Sprint("owner", i), "192.0.2.77")
	}
	if len(s.cases) > 0 {
		t.Errorf("in a network of many people: %+v", s.cases)
	}
	for i := range 5 {
		s.logsIn(fmt.Sprint("owner", i), "198.51.100.7")
	}
	if len(s.cases) != 5 {
		t.Errorf("five accounts are entered from one network: %+v", s.cases)
	}
}

// TestSavedPassword: the helpdesk sees since when a saved password fails, and who else logs in there. Strangers do not hide it.
func TestSavedPassword(t *testing.T) {
	s := begin(t)
	s.logsIn("anna@example.org", "203.0.113.7")
	s.logsIn("berta@example.org", "203.0.113.8")
	s.pass(time.Hour)
	since := s.now
	for i := range 300 {
		s.fails("anna@example.org", "203.0.113.7")
		s.noteAddr(maillog.AuthFailure, "anna@example.org", attacker(i<<8))
		s.pass(5 * time.Minute)
	}
	a := s.about("anna")
	if i := slices.IndexFunc(a.Failures, func(f control.AccountFailure) bool { return f.Known }); i < 0 || !a.Failures[i].Since.Equal(since) || a.Failures[i].Times != 300 || a.Failures[i].Others != 1 {
		t.Errorf("%+v", a.Failures)
	}
	if list := s.book.About("", s.now).Accounts; len(list) != 1 || list[0].Login != "anna@example.org" {
		t.Errorf("%+v", list)
	}
}

// TestTwins: a program that reads as anna@example.org and sends as anna.
func TestTwins(t *testing.T) {
	s := begin(t)
	for range 2 {
		s.logsIn("anna", "203.0.113.7")
		s.logsIn("anna@example.org", "203.0.113.7")
		s.logsIn("info", "203.0.113.8")
		s.pass(time.Minute)
		s.logsIn("info@example.org", "203.0.113.8")
		s.pass(24 * time.Hour)
	}
	if a := s.about("anna"); a.Login != "anna@example.org" || !slices.Equal(a.Also, []string{"anna"}) {
		t.Errorf("%+v", a)
	}
	if list := s.book.About("info", s.now).Accounts; len(list) != 2 {
		t.Errorf("info is taken for one: %+v", list)
	}
}

// TestStored: what is saved is there after a restart, and ends at its time.
func TestStored(t *testing.T) {
	s := begin(t)
	s.logsIn("anna", "203.0.113.7")
	s.fails("anna", "203.0.113.7")
	s.guess("anna", 0, 500)
	s.book.Open(control.AccountCase{Login: "berta", Kind: control.CaseComplaint, Since: s.now, Text: "x", Queue: []string{"1"}})
	stored := map[string][]byte{}
	save := func() {
		s.book.Save(func(name string, v []byte) {
			if stored[name] = v; v == nil {
				delete(stored, name)
			}
		}, s.now)
	}
	s.book.Hurry()
	save()
	want := s.about("anna")
	s.book = New(30 * 24 * time.Hour)
	if err := s.book.Restore(func(name string) []byte { return stored[name] }, s.now); err != nil {
		t.Fatal(err)
	}
	got := s.about("anna")
	if got.Guessed == nil || *got.Guessed != *want.Guessed {
		t.Errorf("%+v, want %+v", got.Guessed, want.Guessed)
	}
	got.Guessed, want.Guessed = nil, nil
	if fmt.Sprintf("%+v", got) != fmt.Sprintf("%+v", want) || len(s.about("berta").Cases) != 1 {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
	s.book.Forget("anna")
	s.book.hurry = false
	save()
	for name, v := range stored {
		if bytes.Contains(v, []byte("anna")) {
			t.Errorf("%s has the name still: %s", name, v)
		}
	}
	s.logsIn("carl", "203.0.113.7")
	s.now = s.now.Add(31 * 24 * time.Hour)
	for range 32 {
		s.pass(time.Minute)
	}
	if a := s.book.About("", s.now); a.Known != 0 || len(a.Accounts) != 0 || len(s.book.people.sources)+len(s.book.people.networks) != 0 {
		t.Errorf("after a month: %+v", a)
	}
}

// TestDamaged: a damaged part costs what is in it, and only the next start tells of it.
func TestDamaged(t *testing.T) {
	s := begin(t)
	for i := range 100 {
		s.logsIn(fmt.Sprintf("user%d", i), "203.0.113.7")
	}
	stored := map[string][]byte{}
	save := func() {
		s.book.Hurry()
		s.book.Save(func(name string, v []byte) {
			if stored[name] = v; v == nil {
				delete(stored, name)
			}
		}, s.now)
	}
	save()
	lost := partName(slices.IndexFunc(s.book.people.shards[:], func(x shard) bool { return len(x.of) > 0 }))
	stored[lost], stored[restName] = stored[lost][:len(stored[lost])/2], []byte("{")
	for start, damaged := range []bool{true, false} {
		s.book = New(30 * 24 * time.Hour)
		if err := s.book.Restore(func(name string) []byte { return stored[name] }, s.now); (err != nil) != damaged {
			t.Errorf("start %d: %v", start, err)
		}
		if n := s.book.About("", s.now).Known; n < 50 || n == 100 {
			t.Errorf("start %d: %d of 100 accounts are known", start, n)
		}
		save()
	}
}

// TestKilled: an agent that is killed knows after its restart who is guessed and what was forgotten, even if most of it had not been stored.
func TestKilled(t *testing.T) {
	s := begin(t)
	for i := range 3000 {
		for j := range 3 {
			s.noteAddr(maillog.AuthSuccess, fmt.Sprintf("user%d@example.org", i), attacker(j<<9))
		}
	}
	stored := map[string][]byte{}
	save := func() { s.book.Save(func(name string, v []byte) { stored[name] = v }, s.now) }
	killed := func() *Tracker {
		b := New(30 * 24 * time.Hour)
		if err := b.Restore(func(name string) []byte { return stored[name] }, s.now); err != nil {
			t.Fatal(err)
		}
		return b
	}
	s.guess("user7@example.org", 1<<15, 200)
	if save(); len(killed().Guessed(s.now)) != 1 {
		t.Error("the guess is not stored at once")
	}
	for range 3 * 60 {
		s.guess("user7@example.org", 1<<15, 30)
		save()
	}
	if b := killed(); len(b.Guessed(s.now)) != 1 {
		t.Error("after three hours the guess is not stored any more")
	}
	s.book.Forget("user7@example.org")
	if save(); len(killed().About("user7@example.org", s.now).Accounts) != 0 {
		t.Error("the account is there again")
	}
}

// TestMembers: three hosts that see a third of the guesses each know as much as one. A member that lies needs a guess here.
func TestMembers(t *testing.T) {
	var books [3]*story
	for i := range books {
		books[i] = begin(t)
		books[i].book.markOf = func(login string) (m Mark) { copy(m[:], login); return m }
		books[i].logsIn("anna", "203.0.113.7")
	}
	for i := range 3 * (manySources/3 + 8) {
		s := books[i%3]
		s.noteAddr(maillog.AuthFailure, "anna", attacker(i))
		for j, o := range books {
			if j != i%3 {
				o.book.Heard(fmt.Sprint(i%3), s.book.Tell(s.now), o.now)
			}
		}
	}
	for i, s := range books {
		if a := s.about("anna"); a.Guessed == nil || a.Guessed.Members != 2 {
			t.Errorf("member %d: %+v", i, a)
		}
	}
	s := begin(t)
	s.book.markOf = books[0].book.markOf
	s.logsIn("anna", "203.0.113.7")
	s.book.Heard("liar", []Tried{{s.book.markOf("anna"), 1 << 30}}, s.now)
	for i := range manySources/2 - 2 {
		s.noteAddr(maillog.AuthFailure, "anna", attacker(i))
	}
	if a := s.about("anna"); a.Guessed != nil {
		t.Errorf("a member that lies makes a guess of %d addresses", manySources/2-5)
	}
}

// TestOneLoginForAllShops: after a change of its password hundreds of tills fail, each in a network of its own. None of them is shut out, not even
// while others guess, nor after a restart. Whoever guesses is noticed as with any account.
func TestOneLoginForAllShops(t *testing.T) {
	s := begin(t)
	shop := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 7}) }
	for range 10 {
		for i := range 300 {
			s.noteAddr(maillog.AuthSuccess, "tills@example.org", shop(i))
		}
		s.pass(24 * time.Hour)
	}
	open := func() {
		for range 3 {
			for i := range 300 {
				s.noteAddr(maillog.AuthFailure, "tills@example.org", shop(i))
			}
			s.pass(5 * time.Minute)
		}
	}
	if open(); len(s.cases) > 0 || len(s.stopped) > 0 {
		t.Fatalf("nobody guesses: %+v, %d shops are stopped", s.cases, len(s.stopped))
	}
	s.restart()
	for i := range 1000 {
		s.noteAddr(maillog.AuthFailure, "tills@example.org", attacker(i<<8))
	}
	if n := len(s.stopped); n < 800 || s.about("tills@example.org").Guessed == nil {
		t.Errorf("of 1000 addresses that guess %d are stopped", n)
	}
	clear(s.stopped)
	if open(); len(s.stopped) > 0 {
		t.Errorf("%d shops are stopped while others guess", len(s.stopped))
	}
	s.now = s.now.Add(29 * 24 * time.Hour)
	s.logsIn("tills@example.org", "203.0.113.7")
	for range 2 * shards / 16 {
		s.pass(time.Hour)
	}
	if a := s.book.people.find("tills@example.org"); len(a.Places) > 1 || a.More != nil {
		t.Errorf("a month later %d networks are known, and more: %v", len(a.Places), a.More)
	}
}

// TestGuessesHideNoCase: whoever guesses at a thousand accounts does not push out the cases that need somebody.
func TestGuessesHideNoCase(t *testing.T) {
	s := begin(t)
	s.book.Open(control.AccountCase{Login: "anna", Kind: control.CaseHacked, Since: s.now, Text: "x"})
	for i := range maxCases + 10 {
		login := fmt.Sprint("user", i)
		s.logsIn(login, "203.0.113.7")
		for j := range manySources + 4 {
			s.noteAddr(maillog.AuthFailure, login, attacker(j))
		}
	}
	if list := s.book.Cases(control.CaseHacked, time.Time{}); len(list) != 1 || len(s.book.cases) != maxCases {
		t.Errorf("%d cases, and of the hacked account %v", len(s.book.cases), list)
	}
}

// TestWrongName: "info" is guessed from everywhere, and nobody logs in to it. Who sets up a telephone under this name may try some times.
func TestWrongName(t *testing.T) {
	s := begin(t)
	s.logsIn("info@example.org", "203.0.113.7")
	s.guess("info", 0, 500)
	for range 3 {
		if s.fails("info", "192.0.2.7") {
			t.Fatal("he is stopped before he can correct the name")
		}
	}
	if !s.fails("info", "192.0.2.7") {
		t.Error("he may try forever")
	}
}

// TestLargeSite: what a busy site writes to the disk does not grow with its size.
func TestLargeSite(t *testing.T) {
	s := begin(t)
	for i := range 20_000 {
		for j := range 8 {
			s.noteAddr(maillog.AuthSuccess, fmt.Sprintf("user%d@example.org", i), attacker(i%500+j<<10))
		}
	}
	written := 0
	save := func() { s.book.Save(func(_ string, v []byte) { written += len(v) }, s.now) }
	for range 300 { // all parts once
		save()
		s.now = s.now.Add(time.Second)
	}
	all := written
	written = 0
	for sec := range 3600 {
		for i := range 10 {
			s.noteAddr(maillog.AuthSuccess, fmt.Sprintf("user%d@example.org", (sec*10+i)%20_000), attacker(i))
		}
		save()
		s.now = s.now.Add(time.Second)
	}
	if limit := 3600*shards*savedBytes + all; written > limit || written == 0 {
		t.Errorf("%d MB are written in an hour, of %d MB in all; the limit is %d MB", written>>20, all>>20, limit>>20)
	}
}
