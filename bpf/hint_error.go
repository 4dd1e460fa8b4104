package bpf

// HintError is an error with a hint that shows the operator how to fix it.
type HintError struct {
	Err  error
	Hint string // one sentence or command, without a final period
}

func (e *HintError) Error() string { return e.Err.Error() }
func (e *HintError) Unwrap() error { return e.Err }

// HintText returns the hint. Callers can detect this method with an interface, without importing this package.
func (e *HintError) HintText() string { return e.Hint }

func withHint(err error, text string) error { return &HintError{Err: err, Hint: text} }
