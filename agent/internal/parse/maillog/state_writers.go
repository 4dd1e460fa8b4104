package maillog

// writers remembers the names of those who sent a message lately, because the lines about its recipients do not have them.
// It is a hash table that grows with their number up to maxWriters. Then a new name takes the place of another one, whose
// messages on their way lose their name.
type writers struct {
	list []writer
}

type writer struct {
	hash uint32 // as in waiting.writer; 0 is free
	text []byte
}

const (
	maxWriters    = 1 << 16
	firstWriters  = 64
	writersProbed = 8 // how many places a name may have
)

// note remembers a name. It allocates for a new name only.
func (t *writers) note(hash uint32, name []byte) {
	if hash == 0 || len(name) > maxLogin {
		return
	}
	if t.list == nil {
		t.list = make([]writer, firstWriters)
	}
	w := t.place(hash)
	for w.hash != 0 && w.hash != hash && len(t.list) < maxWriters {
		t.grow()
		w = t.place(hash)
	}
	if w.hash != hash || string(w.text) != string(name) {
		w.hash, w.text = hash, append(w.text[:0], name...)
	}
}

// place is where a name stands, or else a free place, or else that of another name.
func (t *writers) place(hash uint32) *writer {
	mask := len(t.list) - 1
	first := &t.list[int(hash)&mask]
	for i := range writersProbed {
		w := &t.list[(int(hash)+i)&mask]
		if w.hash == hash {
			return w
		}
		if w.hash == 0 && first.hash != 0 {
			first = w
		}
	}
	return first
}

func (t *writers) grow() {
	old := t.list
	t.list = make([]writer, 2*len(old))
	for _, w := range old {
		if w.hash != 0 {
			*t.place(w.hash) = w
		}
	}
}

// name is nil if it is not known. It is valid until the next note.
func (t *writers) name(hash uint32) []byte {
	if hash == 0 || t.list == nil {
		return nil
	}
	if w := t.place(hash); w.hash == hash {
		return w.text
	}
	return nil
}
