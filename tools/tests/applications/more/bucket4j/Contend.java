import io.github.bucket4j.Bucket;
import io.github.bucket4j.BucketConfiguration;
import io.github.bucket4j.distributed.ExpirationAfterWriteStrategy;
import io.github.bucket4j.distributed.proxy.ProxyManager;
import io.github.bucket4j.redis.lettuce.Bucket4jLettuce;
import io.lettuce.core.RedisClient;
import java.io.PrintStream;
import java.net.Socket;
import java.time.Duration;
import java.util.Scanner;

/** Bucket4j on Lettuce with default settings, for contend.py. */
public class Contend {
  static final long COUNTER_TOKENS = 1_000_000;
  static final Duration LIFETIME = Duration.ofHours(1);

  static Bucket findBucket(ProxyManager<byte[]> buckets, String key, long tokens) {
    var settings = BucketConfiguration.builder().addLimit(it -> it.capacity(tokens).refillIntervally(1, LIFETIME));
    return buckets.builder().build(key.getBytes(), settings::build);
  }

  static void serve(ProxyManager<byte[]> buckets, Scanner requests, PrintStream answers) {
    answers.print("count limit\n");
    while (requests.hasNext()) {
      var isCount = requests.next().equals("count");
      try {
        var probe = findBucket(buckets, requests.next(), isCount ? COUNTER_TOKENS : 5).tryConsumeAndReturnRemaining(1);
        answers.print((isCount ? COUNTER_TOKENS - probe.getRemainingTokens() : probe.isConsumed() ? 1 : 0) + "\n");
      } catch (RuntimeException error) {
        answers.print(error + "\n");
      }
    }
  }

  public static void main(String[] args) throws Exception {
    java.util.logging.LogManager.getLogManager().reset();
    var client = RedisClient.create("redis://127.0.0.1:" + args[0]);
    for (int count = 0; count < Integer.parseInt(args[2]); count++) {
      var builder = Bucket4jLettuce.casBasedBuilder(client);
      // Buckets that expire have scripts of their own.
      if (count % 2 == 1) builder.expirationAfterWrite(ExpirationAfterWriteStrategy.fixedTimeToLive(LIFETIME));
      var control = new Socket("127.0.0.1", Integer.parseInt(args[1]));
      var requests = new Scanner(control.getInputStream());
      var answers = new PrintStream(control.getOutputStream());
      new Thread(() -> serve(builder.build(), requests, answers)).start();
    }
  }
}
