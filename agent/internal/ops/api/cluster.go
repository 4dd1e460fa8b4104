package api

import (
	"context"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/cluster"
)

// ClusterHandler serves the API requests about peers, cluster keys, and the nodes that created blocklist entries.
type ClusterHandler struct{ cluster *cluster.Cluster }

// NewClusterHandler returns a handler for c.
func NewClusterHandler(c *cluster.Cluster) *ClusterHandler { return &ClusterHandler{c} }

// Peers returns the state of the cluster members. It implements control.ClusterAgent.
func (h *ClusterHandler) Peers() control.Peers { return h.cluster.Peers() }

// Keys lists the cluster keys. It implements control.ClusterAgent.
func (h *ClusterHandler) Keys() ([]control.Key, error) { return h.cluster.Keys() }

// ChangeKey applies an operator's change to the cluster keys. It implements control.ClusterAgent.
func (h *ClusterHandler) ChangeKey(who string, r control.KeyRequest) (string, error) {
	return h.cluster.ChangeKey(who, r)
}

// ChangeOrigin suspends, resumes or clears the blocklist entries that one node created. It implements
// control.ClusterAgent.
func (h *ClusterHandler) ChangeOrigin(who string, r control.OriginRequest) (string, error) {
	return h.cluster.ChangeOrigin(who, r)
}

// Confirm runs the change function and waits for the peers to acknowledge the new blocklist entries. It implements
// control.ConfirmAgent.
func (h *ClusterHandler) Confirm(ctx context.Context, change func() error) (*control.Confirmation, error) {
	return h.cluster.Confirm(ctx, change)
}
