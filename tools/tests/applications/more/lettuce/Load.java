import io.lettuce.core.RedisURI;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import java.util.Arrays;
import java.util.Scanner;
import java.util.concurrent.Executors;
import java.util.stream.IntStream;

/** The cluster client of Lettuce with default settings, for failover.py. */
public class Load {
  static String useKey(RedisClusterCommands<String, String> client, String key, String value) {
    try {
      client.set(key, value);
      if (!value.equals(client.get(key))) return "wrong value";
      client.incr(key + ":count");
      return "ok";
    } catch (RuntimeException error) {
      return error.toString();
    }
  }

  public static void main(String[] args) throws Exception {
    var nodes = Arrays.stream(args).skip(1).map(address -> RedisURI.create("redis://" + address)).toList();
    var client = RedisClusterClient.create(nodes).connect().sync();
    var pool = Executors.newFixedThreadPool(12);
    for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
      var line = lines.nextLine();
      var uses = IntStream.range(0, 12).mapToObj(key -> pool.submit(() -> useKey(client, args[0] + key, line)));
      var result = "ok";
      for (var use : uses.toList()) {
        if (!use.get().equals("ok")) result = use.get();
      }
      System.out.println(result);
    }
    System.exit(0);
  }
}
