package bpf

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"
)

// The exact tables change their size by getting a new generation, see map_generation.go.

// withRoom runs a change of the tables. If the exact table has no room for p, it makes room and runs the change again.
func (s *Shield) withRoom(p netip.Prefix, change func(t *tables) error) error {
	for try := 0; ; try++ {
		err := s.withTables(change)
		if !errors.Is(err, errNoRoom) || try == 8 {
			return err
		}
		if err := s.grow(p.Addr().Is4(), 0); err != nil {
			return cannotGrow(err)
		}
	}
}

func cannotGrow(err error) error {
	return hint(fmt.Errorf("%w: it cannot grow: %w", ErrFull, err), "let blocks end earlier")
}

// grow makes an exact table larger if it is full, or if so many entries are known to come. If it is not full, an insert
// has found no room between other entries: then the table gets other seeds and keeps its size.
func (s *Shield) grow(v4 bool, entries int) error {
	return s.rebuild(v4, func(x *exactTable) int { return grownCapacity(x, entries, s.tables.maxExact) })
}

// rebuild replaces an exact table by one of another capacity, or of the same with other seeds. It asks next for the
// capacity while nobody else can write; 0 means that the table stays as it is.
func (s *Shield) rebuild(v4 bool, next func(x *exactTable) int) error {
	s.attachMu.Lock()
	defer s.attachMu.Unlock()
	return s.withTables(func(t *tables) error {
		old := t.gen
		capacity := next(old.exact(v4))
		if capacity == 0 {
			return nil
		}
		g, err := s.builder.successor(old, v4, capacity)
		if err != nil {
			return err
		}
		if err := s.builder.replace(old, g); err != nil {
			g.close(old.maps)
			return err
		}
		t.gen = g
		g.exact(v4).takeDrops(old.exact(v4))
		old.close(g.maps)
		return nil
	})
}

// grownCapacity is the capacity that a table should have next, if so many entries are known to come.
func grownCapacity(x *exactTable, entries, most int) int {
	c := x.capacity()
	if max(x.used+1, entries) <= c {
		return c
	}
	return max(c, min(max(nextCapacity(c), entries), most))
}

// nextCapacity is the step by which a table grows. A small table costs little memory. It takes large steps, so that
// programs are loaded and entries copied less often. A large table must not be mostly empty: 10 million IPv4 entries
// are to fit into 200 MB.
func nextCapacity(c int) int {
	switch {
	case c < 1<<19:
		return 4 * c
	case c < 1<<22:
		return 2 * c
	}
	return c + c/4
}

// trimAfter is how long a table must have been mostly empty before it is made smaller. A list that is read anew fills it
// again before that, and so does an agent that starts without its state file.
const trimAfter = 10 * time.Minute

// trim makes tables smaller that are mostly empty after a wave of blocks. That frees memory, and the filter lies in fewer
// cache lines.
func (s *Shield) trim(now time.Time) {
	for i, v4 := range []bool{true, false} {
		isDue := false
		_ = s.withTables(func(t *tables) error {
			switch {
			case trimmedCapacity(t.gen.exact(v4), t.maxExact) == 0:
				t.roomy[i] = time.Time{}
			case t.roomy[i].IsZero():
				t.roomy[i] = now
			default:
				isDue = now.Sub(t.roomy[i]) >= trimAfter
			}
			return nil
		})
		if !isDue {
			continue
		}
		was, smaller := 0, 0
		err := s.rebuild(v4, func(x *exactTable) int {
			was, smaller = x.capacity(), trimmedCapacity(x, s.tables.maxExact)
			s.tables.roomy[i] = time.Time{} // if it fails, it is tried again after as long
			return smaller
		})
		switch {
		case errors.Is(err, os.ErrClosed):
		case err != nil:
			s.log.Warn("a table that is mostly empty could not be made smaller", "err", err)
		case smaller > 0:
			s.log.Info("a table that was mostly empty was made smaller", "entries", was, "now", smaller)
		}
	}
}

// trimmedCapacity is the capacity that a mostly empty table should have, 0 if it is not mostly empty. It is twice what
// is used, and at most a quarter of what there is. So a trimmed table grows only after its entries have doubled, and is
// trimmed again only after three quarters of them have gone.
func trimmedCapacity(x *exactTable, most int) int {
	c := max(2*x.used, min(firstCapacity, most))
	if 4*c > x.capacity() {
		return 0
	}
	return c
}
