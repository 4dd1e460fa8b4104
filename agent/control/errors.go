package control

import (
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// Error is an error response of the API.
type Error struct {
	Status int    `json:"-"`              // HTTP status code
	Text   string `json:"error"`          // description of the error
	Hint   string `json:"hint,omitempty"` // advice on how to fix the error
}

func (e *Error) Error() string { return e.Text }

// HintText returns advice on how to resolve the error.
func (e *Error) HintText() string { return e.Hint }

// sameVersionHint is the advice for a request or response that the other side does not understand.
const sameVersionHint = "check that mxshieldctl and the agent are the same version"

func badRequest(text, hint string) error {
	return &Error{Status: http.StatusBadRequest, Text: text, Hint: hint}
}

func forbidden(text, hint string) error {
	return &Error{Status: http.StatusForbidden, Text: text, Hint: hint}
}

// toAPIError returns the response for an error from a handler. The status is 500 unless the error has its own status,
// or the block table rejected the request.
func toAPIError(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		if e.Status == 0 {
			e.Status = http.StatusInternalServerError
		}
		return e
	}

	e := &Error{Status: http.StatusInternalServerError, Text: err.Error(), Hint: hint.Of(err)}
	_, isNeverBlocked := errors.AsType[*block.NeverError](err)
	_, isInGracePeriod := errors.AsType[*block.HeldError](err)
	_, isCovered := errors.AsType[*block.CoveredError](err)
	switch {
	case isNeverBlocked, isInGracePeriod, isCovered:
		e.Status = http.StatusConflict
	case errors.Is(err, block.ErrPrefix):
		e.Status = http.StatusBadRequest
		if e.Hint == "" {
			e.Hint = fmt.Sprintf("use a range no wider than /%d (IPv4) or /%d (IPv6); this limit guards against typos",
				block.MinBits4, block.MinBits6)
		}
	}
	return e
}

// truncateError returns the beginning of the text of err, because JSON decoder errors can echo the client's input.
func truncateError(err error) string {
	const maxLen = 200

	text := err.Error()
	if len(text) > maxLen {
		text = text[:maxLen] + "..."
	}
	return strings.ToValidUTF8(text, "?")
}
