// mdBook's search index omits Chinese text and stop words such as GET, and splits names such as min-replicas-to-ack
// into common words. For such queries, this file lists the sections that contain the terms literally.
'use strict';

{
    const NEEDS_LITERAL_SEARCH = /\p{Script=Han}|[-_.]\w/u;
    const TITLE_WEIGHT = 10;
    const EXCERPT_MARGIN = 80;

    // An English term must begin a word, so that "get" does not match "budget".
    const count = (text, term) => {
        const textsBeforeMatches = text.toLowerCase().split(term).slice(0, -1);
        return textsBeforeMatches.filter(before => !/[a-z]{2}/.test(before.slice(-1) + term[0])).length;
    };

    // mdBook shortens and emphasizes an excerpt by words, so a Chinese term needs spaces around it.
    const excerpt = (body, term) => {
        if (!/^\p{Script=Han}+$/u.test(term)) {
            return body;
        }
        const start = Math.max(0, body.indexOf(term) - EXCERPT_MARGIN);
        return body.slice(start, start + 2 * EXCERPT_MARGIN).replaceAll(term, ` ${term} `);
    };

    const searchLiterally = (sections, query) => {
        const terms = query.toLowerCase().split(/\s+/).filter(Boolean);
        const results = [];
        for (const section of sections) {
            const scores = terms.map(term => TITLE_WEIGHT * count(section.title, term) + count(section.body, term));
            const score = Math.min(...scores) / Math.sqrt(section.title.length + section.body.length);
            if (score > 0) {
                results.push({ ref: section.id, score, doc: { ...section, body: excerpt(section.body, terms[0]) } });
            }
        }
        return results.sort((a, b) => b.score - a.score);
    };

    const searchIndex = elasticlunr.Index.prototype.search;
    elasticlunr.Index.prototype.search = function (query, options) {
        const indexed = searchIndex.call(this, query, options);
        if (indexed.length > 0 && !NEEDS_LITERAL_SEARCH.test(query)) {
            return indexed;
        }
        const literal = searchLiterally(Object.values(this.documentStore.docs), query);
        return literal.length > 0 ? literal : indexed;
    };

    // mdBook searches when a key is released, but an input method can also insert text with a mouse click.
    const searchBar = document.getElementById('mdbook-searchbar');
    searchBar.addEventListener('compositionend', () => searchBar.dispatchEvent(new Event('keyup')));
}
