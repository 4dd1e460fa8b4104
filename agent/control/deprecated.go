package control

import "github.com/mxshield/mxshield/agent/hint"

// Hint returns the hint of an error.
//
// Deprecated: Use [hint.Of].
func Hint(err error) string { return hint.Of(err) }
