package api

import (
	"context"
	"io"

	"github.com/mxshield/mxshield/agent/control"
)

// This file serves the requests that the state file answers by itself.

// AuditTrail serves `mxshieldctl audit`.
func (ed *Editor) AuditTrail(ctx context.Context, q control.AuditQuery) (control.AuditTrail, error) {
	return ed.opts.State.AuditTrail(ctx, q)
}

// Backup serves `mxshieldctl backup`.
func (ed *Editor) Backup(ctx context.Context, out io.Writer) error {
	return ed.opts.State.Backup(ctx, out)
}
