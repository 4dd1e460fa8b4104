package hint

// Few is the former name of JoinFirst.
//
// Deprecated: Use JoinFirst.
func Few(names []string, n int) string { return JoinFirst(names, n) }
