package score

// A rotatingSet is a recentSet that is never full, for the keys of which attackers can add any number. It has two
// generations. When the current one has reached half of the capacity, the other is emptied and takes its place. Adding
// a key again copies it to the current generation, so only keys that are not in use are forgotten early.
type rotatingSet struct {
	generations [2]recentSet
	current     *recentSet // nil until the first add
}

func (s *rotatingSet) has(k recentKey, at uint32) bool {
	return s.generations[0].has(k, at) || s.generations[1].has(k, at)
}

func (s *rotatingSet) add(k recentKey, at uint32) {
	first, second := &s.generations[0], &s.generations[1]
	if s.current == nil { // the state file does not say which is current
		s.current = first
		if 0 < second.len && second.len < first.len {
			s.current = second
		}
	}

	if s.current.len >= s.current.capacity/2 {
		next := first
		if s.current == first {
			next = second
		}
		next.removePeriods(func(*periodKeys) bool { return true })
		s.current = next
	}
	s.current.add(k, at)
}
