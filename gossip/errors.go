package gossip

import "errors"

// HintError is an error with advice on how to fix it. It duplicates hint.Error and remains because release 0.1.0
// exported it. hint.Of recognizes both types.
type HintError struct {
	Err  error
	Hint string
}

func (e *HintError) Error() string { return e.Err.Error() }
func (e *HintError) Unwrap() error { return e.Err }

// HintText returns the hint.
func (e *HintError) HintText() string { return e.Hint }

func withHint(err error, text string) error { return &HintError{err, text} }

// ErrNetwork matches errors from Open that may be temporary, so the caller should retry. For example, an address or
// route may be missing while the host boots.
var ErrNetwork = errors.New("network is not ready for the cluster")

// networkError makes an error match ErrNetwork without changing its message.
type networkError struct{ error }

func (n networkError) Unwrap() error        { return n.error }
func (n networkError) Is(target error) bool { return target == ErrNetwork }
