package gossip

// Tell is the former name of AdvertiseAlerts.
//
// Deprecated: Use AdvertiseAlerts.
func (c *Cluster) Tell(alertIDs []uint32) { c.AdvertiseAlerts(alertIDs) }

// PacketRoom is the former name of SafePacketSize.
//
// Deprecated: Use SafePacketSize.
func (c *Cluster) PacketRoom() int { return c.SafePacketSize() }
