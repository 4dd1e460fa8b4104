package diagnose

import (
	"context"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/task/tasktest"
)

type faultyResolver struct{ fault tasktest.Fault }

func (r *faultyResolver) Lookup(context.Context, string, uint16) (resolve.Answer, error) {
	r.fault.Check()
	return resolve.Answer{NXDomain: true}, nil
}

func TestPanicInLookupReachesCaller(t *testing.T) {
	r := new(faultyResolver)
	r.fault.Arm()
	tasktest.Start(t, func(ctx context.Context) { FindSenders(ctx, r, "example.org") }).WantPanic()
}
