package dispatch

import "github.com/mxshield/mxshield/agent/ops/anomaly"

// Anomalies returns the monitor's detector of compromised accounts.
func (m *AccountMonitor) Anomalies() *anomaly.Detector { return m.opts.Anomalies }
