package offline

// Do is the former name of [Action].
//
// Deprecated: Use Action.
type Do = Action

// Waiting is the former name of [OrderFile].
//
// Deprecated: Use OrderFile.
type Waiting = OrderFile

// Forget is the former name of [OrderFile.Remove].
//
// Deprecated: Use Remove.
func (f *OrderFile) Forget() error { return f.Remove() }

// SetAside is the former name of [OrderFile.Quarantine].
//
// Deprecated: Use Quarantine.
func (f *OrderFile) SetAside() (string, error) { return f.Quarantine() }

// Waiting is the former name of [Agent.PendingChanges].
//
// Deprecated: Use PendingChanges.
func (a *Agent) Waiting() int { return a.PendingChanges() }
