package bpf

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"
)

// bulkChunk is how many entries SetMany writes without giving back the lock, and how many memory accesses it starts at
// once. That is more than any CPU can have under way, and the lines fit into the smallest cache.
const bulkChunk = 128

// bulk is a call of SetMany.
type bulkEntry struct {
	prefix netip.Prefix
	scope  uint8
	until  time.Time
}

type bulk struct {
	s      *Shield
	about  int // entries still to come
	failed func(netip.Prefix, error)
	todo   []bulkEntry

	refused []refusal
	places  [bulkChunk]place
	keys    [bulkChunk]uint64
	touched uint64
}

type refusal struct {
	i   int
	err error
}

// flush writes what is in todo.
func (b *bulk) flush() {
	b.refused = b.refused[:0]
	for done, grown := 0, -1; done < len(b.todo); {
		room := 0
		err := b.s.withTables(func(t *tables) (err error) {
			if done, err = b.set(t, done); err != nil {
				x, _ := t.exactTable(b.todo[done].prefix)
				room = x.used + max(1, min(b.about-done, t.maxExact-x.used))
			}
			return err
		})
		if err == nil {
			break
		}
		e := b.todo[done]
		switch {
		case errors.Is(err, os.ErrClosed):
			err = fmt.Errorf("set %s: %w", e.prefix, err)
		case grown != done:
			// There is no room for this one. The table grows for all that are still to come.
			grown = done
			if err = b.s.grow(e.prefix.Addr().Is4(), room); err == nil {
				continue
			}
			err = cannotGrow(err)
		default:
			err = b.s.Set(e.prefix, e.scope, e.until) // the new table did not help, and Set tries some more
		}
		if err != nil {
			b.refused = append(b.refused, refusal{done, err})
		}
		done++
	}
	b.about = max(0, b.about-len(b.todo))
	for _, r := range b.refused {
		b.failed(b.todo[r.i].prefix, r.err)
	}
	b.todo = b.todo[:0]
}

// set writes todo from an index on. If the exact table must grow for an entry, it stops there and returns errNoRoom.
func (b *bulk) set(t *tables, from int) (done int, err error) {
	for i := from; i < len(b.todo); i++ {
		if p := b.todo[i].prefix; p.IsValid() && isExactSize(p) {
			x, key := t.exactTable(p)
			b.keys[i], b.places[i] = key, x.placeOf(key)
			b.touched += x.touch(b.places[i : i+1])
		}
	}
	for i := from; i < len(b.todo); i++ {
		e := &b.todo[i]
		err := checkEntry(e.prefix, e.scope)
		switch {
		case err != nil:
		case t.belongsIntoExact(e.prefix, e.scope):
			x, _ := t.exactTable(e.prefix)
			err = t.putExactAt(e.prefix, entry{word: t.word(e.scope, e.until)}, x, b.keys[i], b.places[i])
		default:
			err = t.set(e.prefix, t.word(e.scope, e.until))
		}
		if errors.Is(err, errNoRoom) {
			return i, err
		}
		if err != nil {
			b.refused = append(b.refused, refusal{i, fmt.Errorf("set %s: %w", e.prefix, err)})
		}
	}
	return len(b.todo), nil
}
