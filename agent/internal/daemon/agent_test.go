package daemon

import "github.com/mxshield/mxshield/agent/internal/ops/dispatch"

// agent is what most tests of this package play with: both wings, without what run.go adds. Methods of it do in one step what takes the agent several.
type agent struct{ *dispatch.Office }
