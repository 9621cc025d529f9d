# The book, its generated reference pages, and the man pages. The Makefile includes this file.

.PHONY: docs book man reference
BOOK_SOURCE := build/book-source
generate-reference = $(CARGO) build $(WORKSPACE) --bin vp-docs && \
	"$(CARGO_TARGET_DIR)/debug/vp-docs"

docs: ## build the documentation as a book in build/book; needs conda-forge
	$(call set-up,,$(call step,Building the book,book))
	@echo "Open build/book/index.html"

reference: crates ## regenerate the references of the command line, the recipes and config.yaml
	$(generate-reference)

man: crates ## generate the man pages in build/man, after make build
	rm -rf build/man
	$(generate-reference) --man build/man/man1
	@echo "Run: man -M build/man vpctl"

build/mdbook: $(TOOL_PINS)/conda/mdbook.txt
	$(begin); $(conda); $(finish)

# The book includes the top-level pages, but mdBook would publish every file below its source
# directory. So it gets a copy of the pages in the repository's layout, where the same links work.
book: export PATH := $(CURDIR)/build/mdbook/bin:$(PATH)
book: build/mdbook
	rm -rf $(BOOK_SOURCE); mkdir -p $(BOOK_SOURCE)/src
	cp docs/book.toml docs/book.css docs/mermaid-init.js $(BOOK_SOURCE)/
	cp --parents *.md $$(find docs -name '*.md') docs/images/* $(BOOK_SOURCE)/src/
	sed 's|](|](docs/|; s|docs/\.\./||' docs/SUMMARY.md >$(BOOK_SOURCE)/src/SUMMARY.md
	mdbook-mermaid install $(BOOK_SOURCE)
	mdbook build $(BOOK_SOURCE) --dest-dir "$(CURDIR)/build/book"
