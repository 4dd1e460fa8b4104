package anomaly

// tools are the programs with which an account writes its mail, and the names under which it sends. Who has stolen a password has another program. See
// maillog.Outgoing.Tool.
type tools [maxTools]tool

type tool struct {
	Kind        uint16
	First, Last uint16 // days since 1970; 0: the place is free
}

const maxTools = 6

// use notes that a tool was used, and reports whether it was on an earlier day.
func (t *tools) use(kind, day uint16) (known bool) {
	if kind == 0 {
		return false // the log does not say
	}
	oldest := &t[0]
	for i := range t {
		x := &t[i]
		if x.Last != 0 && x.Kind == kind {
			x.Last = max(x.Last, day)
			return x.First < day
		}
		if x.Last < oldest.Last || x.Last == oldest.Last && x.First > oldest.First { // many new ones leave the old ones
			oldest = x
		}
	}
	*oldest = tool{kind, day, day}
	return false
}

// none reports whether no tool was used before a day: then a new one says nothing.
func (t *tools) none(day uint16) bool {
	for i := range t {
		if t[i].Last != 0 && t[i].First < day {
			return false
		}
	}
	return true
}

// forget forgets the tools that were last used before a day, or first used since another one.
func (t *tools) forget(before, since uint16) {
	for i := range t {
		if t[i].Last < before || t[i].First >= since {
			t[i] = tool{}
		}
	}
}
