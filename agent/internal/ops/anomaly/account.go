package anomaly

import (
	"math"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// An account is a login, a machine that sends without a login, or the user of a program on this host.
type account struct {
	homes  homes
	tools  tools
	born   uint32 // when it was first seen
	seen   uint32 // when it last sent or logged in, in seconds since 1970
	sender *sender
}

// young reports whether an account still shows its networks.
func (a *account) young(now uint32) bool { return now-a.born <= homeDays*day }

const periods = 6 // in which the time is divided after which data is forgotten

// A tally counts how often a sign was looked for, and how often it was there.
type tally struct{ Of, Is uint8 }

func (t *tally) halve() { t.Of, t.Is = t.Of-t.Of/2, t.Is-t.Is/2 }

func (t *tally) count(is bool) {
	if t.Of == math.MaxUint8 {
		t.halve()
	}
	t.Of++
	if is {
		t.Is++
	}
}

// habits are what an account did in some time.
type habits struct {
	Tallies [counted]tally
	Busiest uint32 // most recipients in an hour
	Hours   uint32 // bit n: it sent at n o'clock UTC
}

func (h *habits) add(o *habits) {
	for i := range h.Tallies {
		t, x := &h.Tallies[i], &o.Tallies[i]
		for int(t.Of)+int(x.Of) > math.MaxUint8 {
			t.halve()
			x.halve()
		}
		t.Of, t.Is = t.Of+x.Of, t.Is+x.Is
	}
	h.Busiest = max(h.Busiest, o.Busiest)
	h.Hours |= o.Hours
}

// A sender is an account that sends mail.
type sender struct {
	Past    [periods]habits // of the days before today
	Period  uint32          // number of the newest of them, since 1970
	Day     uint16          // today
	Today   habits
	Readers sketch.Hashes128   // to whom it wrote today
	Hour    uint32             // the present one, since 1970
	Before  uint32             // recipients in the hour before
	Within  uint32             // recipients in the present hour
	Points  [signCount]float32 // what speaks for somebody else
	Faded   uint32             // when the points last became less with time, in seconds since 1970
	Alarmed uint32             // since when somebody else seems to use it; 0: nobody does
}

// usual returns the habits of all the past that is remembered.
func (s *sender) usual() (all habits) {
	for i := range s.Past {
		p := s.Past[i]
		all.add(&p)
	}
	return all
}

// sum returns the points of all signs.
func (s *sender) sum() (n float64) {
	for _, p := range s.Points {
		n += max(float64(p), 0)
	}
	return n
}

// add adds points for a sign, within its bounds.
func (s *sender) add(x sign, points float64) {
	s.Points[x] = float32(min(max(float64(s.Points[x])+points, -signs[x].credit), signs[x].most))
}

// fade forgets points with time.
func (s *sender) fade(now uint32) {
	if s.Faded == 0 || now < s.Faded {
		s.Faded = now
		return
	}
	if now-s.Faded < 600 {
		return
	}
	left := float32(math.Exp2(-float64(now-s.Faded) / (halfLife * 3600)))
	for i := range s.Points {
		s.Points[i] *= left
	}
	s.Faded = now
	if s.sum() < overPoints {
		s.Alarmed = 0
	}
}

// away reports whether the account is used from new networks these days.
func (s *sender) away() bool { return s.elsewhere() >= awayPoints }

// elsewhere returns the points for new networks.
func (s *sender) elsewhere() float64 {
	return max(float64(s.Points[newNet]), 0) + max(float64(s.Points[moved]), 0)
}

// rush weighs how many times more recipients there are than in the busiest hour before.
func (s *sender) rush(times float64) {
	if times > 1 {
		s.Points[busy] = max(s.Points[busy], float32(min(signs[busy].bit*math.Log2(times), signs[busy].most)))
	}
}

// recipient counts one more recipient, and returns how many there were in the last sixty minutes, about. first says that it is the
// first one in an hour of the clock.
func (s *sender) recipient(now uint32) (lately uint32, first bool) {
	hour := now / 3600
	first = hour > s.Hour || s.Within == 0
	switch {
	case hour == s.Hour+1:
		s.Before, s.Within, s.Hour = s.Within, 0, hour
	case hour > s.Hour, hour+1 < s.Hour:
		s.Before, s.Within, s.Hour = 0, 0, hour
	}
	s.Within++
	s.Today.Busiest = max(s.Today.Busiest, s.Within)
	return s.Within + uint32(uint64(s.Before)*uint64(3600-now%3600)/3600), first
}

// odd reports whether an account never sent at a time of day, nor an hour before or after.
func odd(hours, now uint32) bool {
	near := uint32(1)<<(now%24) | 1<<((now+1)%24) | 1<<((now+23)%24)
	return hours&near == 0
}

// expire forgets the periods that are too old.
func (s *sender) expire(period uint32) {
	for n := min(int(period)-int(s.Period), periods); n > 0; n-- {
		s.Past[(int(period)-n+1)%periods] = habits{}
	}
	s.Period = max(s.Period, period)
}
