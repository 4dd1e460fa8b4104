package api

import (
	"context"

	"github.com/mxshield/mxshield/agent/control"
)

// This file serves the requests that the state file answers by itself.

// AuditTrail serves `mxshieldctl audit`.
func (ed *Editor) AuditTrail(ctx context.Context, q control.AuditQuery) (control.AuditTrail, error) {
	return ed.opts.State.AuditTrail(ctx, q)
}
