package task

// Map calls f for all items concurrently, and returns the results in the order of the items. If a call panics, Map
// waits for the others and then panics like Group.Wait.
func Map[T, R any](items []T, f func(T) R) []R {
	results := make([]R, len(items))
	var calls Group
	for i, item := range items {
		calls.Go(func() { results[i] = f(item) })
	}
	calls.Wait()
	return results
}
