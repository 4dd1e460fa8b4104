package flood

import (
	"math"
	"slices"
	"testing"
	"time"
)

// Floods of all kinds: known senders are served at once, from the first moment on, strangers get their part, and when the attackers have gone, it ends.
func TestFloods(t *testing.T) {
	const begin, end = 100., 220.
	for name, c := range map[string]struct {
		clients int
		session session
		limit   int // that the mail server told
		floods  bool
		first   float64 // median of known senders in the first two seconds, in ms
		soon    float64 // seconds after which they do not wait any more
		least   float64 // sessions of strangers a second
	}{
		"guessers":                      {300, session{true, 0.006, 0.01}, 100, true, 120, 9, 100},
		"guessers, limit not known":     {300, session{true, 0.006, 0.01}, 0, true, 1100, 9, 100},
		"more guessers":                 {2000, session{true, 0.006, 0.01}, 100, true, 120, 9, 100},
		"slow talkers":                  {300, session{true, 0.003, 5}, 100, true, 15, 12, 5},
		"slow talkers, limit not known": {300, session{true, 0.003, 5}, 0, true, 6000, 12, 5},
		"silent":                        {300, session{true, 0.003, 300}, 100, true, 15, 25, 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(100, 0.005)
			w.watch.Limit, w.now = c.limit, begin
			for range c.clients {
				w.calls = append(w.calls, call{session: c.session, hammer: true, at: begin + w.r.Float64()/4})
			}
			const known = 1 << 20 // the numbers of strangers are below
			came, honest, floods := 0, 0, 0
			for w.now < end {
				if w.r.Float64() < 5*w.tick { // honest strangers, whom nobody sends away
					honest++
					w.calls = append(w.calls, call{session: session{true, 0.01, 0.3}, at: w.now, since: w.now, number: honest})
				}
				if w.now >= begin+float64(came)/10 {
					came++
					w.calls = append(w.calls, call{session: session{false, 0.003, 0.001}, at: w.now, since: w.now, number: known + came})
				}
				was := w.state.On()
				if w.step(); w.state.On() && !was {
					floods++
				}
			}
			took := func(from, to int) (ms []float64) {
				for n := from; n < to; n++ {
					if s, ok := w.took[n]; ok {
						ms = append(ms, 1000*s)
					} else {
						ms = append(ms, math.Inf(1))
					}
				}
				slices.Sort(ms)
				return ms
			}
			first, later, strangers := took(known+1, known+21), took(known+1+int(10*c.soon), known+came-50), took(1, honest-20)
			pace := float64(w.total) / (end - begin)
			t.Logf("%d floods; known senders took %.0f / %.0f ms at first and %.0f / %.0f later, strangers %.0f / %.0f; %.1f sessions of strangers end a second", floods,
				first[10], first[18], later[len(later)/2], later[len(later)*9/10], strangers[len(strangers)/2], strangers[len(strangers)*9/10], pace)
			if (floods > 0) != c.floods || first[10] > c.first || later[len(later)/2] > 120 || later[len(later)*9/10] > 250 || pace < c.least {
				t.Error("known senders or strangers suffer")
			}

			w.calls = nil
			for i := range w.served {
				w.served[i].call.hammer = false
			}
			for w.now < end+80 {
				w.step()
			}
			if w.state != (State{}) {
				t.Errorf("after the attack: %+v", w.state)
			}
		})
	}
}

// A handful of looks that mean nothing: a moment's queue, one that is being served, a server that takes nobody, known senders.
func TestNoFlood(t *testing.T) {
	for name, looks := range map[string][]Count{
		"a moment":      {{Served: 50, Answered: 50, Waiting: 50, Strangers: 100}, {Served: 50, Answered: 50, Waiting: 0, Strangers: 50}, {Served: 50, Answered: 50, Waiting: 50, Strangers: 100}, {Served: 50, Answered: 50, Waiting: 0, Strangers: 50}, {Served: 50, Answered: 50, Waiting: 50, Strangers: 100}},
		"it is started": {{Served: 5, Answered: 5, Waiting: 95, Strangers: 100}, {Served: 30, Answered: 30, Waiting: 70, Strangers: 100}, {Served: 55, Answered: 55, Waiting: 45, Strangers: 100}, {Served: 80, Answered: 80, Waiting: 20, Strangers: 100}, {Served: 95, Answered: 95, Waiting: 5, Strangers: 100}},
		"it hangs":      {{Served: 0, Answered: 0, Waiting: 90, Strangers: 90}, {Served: 0, Answered: 0, Waiting: 92, Strangers: 92}, {Served: 0, Answered: 0, Waiting: 95, Strangers: 95}, {Served: 0, Answered: 0, Waiting: 100, Strangers: 100}, {Served: 0, Answered: 0, Waiting: 100, Strangers: 100}},
		"known senders": {{Served: 100, Answered: 100, Waiting: 50, Strangers: 75}, {Served: 100, Answered: 100, Waiting: 50, Strangers: 75}, {Served: 100, Answered: 100, Waiting: 50, Strangers: 75}, {Served: 100, Answered: 100, Waiting: 50, Strangers: 75}, {Served: 100, Answered: 100, Waiting: 50, Strangers: 75}},
	} {
		w := newWorld(100, Every.Seconds())
		for _, c := range looks {
			w.now += w.tick
			if s := w.watch.Look(w.time(), c); s.On() {
				t.Errorf("%s: a flood", name)
			}
		}
	}
}

// TestCrowd: eighty members of a mailing list call back at once. A busy host needs a second for them, which is no flood. If they do not become
// fewer, it is one.
func TestCrowd(t *testing.T) {
	for _, c := range []struct {
		waiting []int
		flood   bool
	}{{[]int{8, 70, 60, 45, 30, 18, 18, 17, 12, 6}, false}, {[]int{70, 60, 50, 30, 18, 18, 17, 12}, false}, {[]int{8, 70, 75, 80}, true}, {[]int{70, 68, 72}, true}} {
		w, now := Detector{Limit: 100}, time.Unix(0, 0)
		for i, n := range c.waiting {
			now = now.Add(Soon)
			w.Look(now, Count{Served: 20 + 3*i, Answered: 20, Waiting: n, Strangers: 20 + 3*i + n})
		}
		if w.On() != c.flood {
			t.Errorf("%v wait: flood %v", c.waiting, w.On())
		}
	}
}

// TestSlowStart: if hardly any session ended while silent clients had all processes, that is no reason to let in hardly anybody later.
func TestSlowStart(t *testing.T) {
	w := newWorld(100, Every.Seconds())
	w.watch.Limit = 100
	look := func(c Count) State {
		w.now += w.tick
		return w.watch.Look(w.time(), c)
	}
	for i := range 10 {
		look(Count{Served: 100, Answered: 1, Waiting: 50, Strangers: 150, Ended: i % 2})
	}
	var s State
	for range 40 { // eight seconds
		s = look(Count{Served: 5, Answered: 1, Strangers: 5, Ended: 1})
	}
	if !s.On() || s.Share < 0.5 {
		t.Errorf("%+v", s)
	}
}
