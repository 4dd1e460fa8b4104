// Enter submits the form, as in a single-line field, and Shift+Enter inserts a newline. Without JavaScript, the user
// presses the button.
document.getElementById("text").addEventListener("keydown", function (e) {
	if (e.key === "Enter" && !e.shiftKey && !e.isComposing) {
		e.preventDefault();
		this.form.requestSubmit();
	}
});

// Reload a page restored from the browser's back/forward cache, so that it shows the current state.
addEventListener("pageshow", function (e) {
	if (e.persisted) {
		location.reload();
	}
});
