package anomaly

// A usage records on which days an account used something that helps to recognize its owner: a network or a mail
// client. An account keeps its usages in fixed-size arrays, in which the zero value is a free slot. The arrays are
// written to the state file in their binary layout.
type usage[T any] struct {
	ID                T
	FirstDay, LastDay uint16 // days since the Unix epoch
}

func (u usage[T]) isFree() bool { return u.LastDay == 0 }

// forgetSince frees the slots of everything that was first used on or after the given day.
func forgetSince[T any](slots []usage[T], day uint16) {
	for i := range slots {
		if slots[i].FirstDay >= day {
			slots[i] = usage[T]{}
		}
	}
}
