// Fills a cart through a client that `openapi-generator-cli generate -g java -o coronet` has made.
// The arguments are the URLs of nodes.

import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.DefaultApi;
import org.openapitools.client.model.AddMembers;
import org.openapitools.client.model.Error;
import org.openapitools.client.model.Increment;
import org.openapitools.client.model.KeyResult;
import org.openapitools.client.model.Mutation;
import org.openapitools.client.model.Put;

List<DefaultApi> nodes;
int current;

interface Attempt<T> {
    T send(DefaultApi node, String token) throws ApiException;
}

/** Turns to the next node until one answers. All attempts have one token, so a write is applied once. */
<T> T retry(Attempt<T> attempt) throws Exception {
    var token = UUID.randomUUID().toString();
    var deadline = Instant.now().plusSeconds(45);
    while (true) {
        try {
            return attempt.send(nodes.get(current), token);
        } catch (ApiException error) {
            if (Instant.now().isAfter(deadline) || !canRetry(error)) throw error;
            current = (current + 1) % nodes.size();
            Thread.sleep(100);
        }
    }
}

boolean canRetry(ApiException error) throws IOException {
    return error.getResponseBody() == null
        || List.of(429, 500, 503, 504).contains(error.getCode())
            && !Error.fromJson(error.getResponseBody()).getCode().equals("too_old");
}

// The nulls are the headers that keep their defaults.
void mutate(String key, Object operation) throws Exception {
    var body = new Mutation(operation);
    retry((node, token) -> node.mutate(key, body, null, null, null, null, null, null, token, null, null, null, null));
}

void put(String key, String value, String context) throws Exception {
    var body = new Put().value(value).context(context);
    retry((node, token) -> node.put(key, body, null, null, null, null, null, null, token, null, null, null, null));
}

KeyResult get(String key) throws Exception {
    return retry((node, _) -> node.getMany(List.of(key), null, null, null, null)).getResults().getFirst();
}

void main(String[] urls) throws Exception {
    nodes = Stream.of(urls).map(url -> new DefaultApi(new ApiClient().setBasePath(url).setReadTimeout(5000))).toList();
    for (int round = 1; round <= 100; round++) {
        mutate("cart", new Increment().addPathItem("eggs").increment(2L));
        mutate("coupons", new AddMembers().addAddItem("c" + round));
        mutate("visits", new Increment().increment(1L));
        IO.println("round " + round);
    }

    // Two devices write a note without seeing each other. A read has both, and a write merges them.
    var empty = get("note");
    put("note", "ring", empty.getContext());
    put("note", "knock", empty.getContext());
    var note = get("note");
    var parts = note.getVersions().stream().map(version -> version.getUntypedValue().getValue());
    put("note", parts.sorted().collect(Collectors.joining("+")), note.getContext());

    var eggs = (Number) get("cart").getVersions().getFirst().getMapValue().getValue().get("eggs");
    IO.println("cart " + eggs.longValue());
    IO.println("coupons " + get("coupons").getVersions().getFirst().getSetValue().getValue().size());
    IO.println("visits " + get("visits").getVersions().getFirst().getCounterValue().getValue());
    IO.println("note " + get("note").getVersions().getFirst().getUntypedValue().getValue());
}
