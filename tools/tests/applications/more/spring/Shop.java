package shop;

import java.security.Principal;
import java.util.List;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.data.annotation.Id;
import org.springframework.data.redis.core.RedisHash;
import org.springframework.data.redis.core.index.Indexed;
import org.springframework.data.repository.CrudRepository;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

@RedisHash("item")
record Item(@Id String id, @Indexed String kind, @Indexed String color) {}

interface Items extends CrudRepository<Item, String> {
  List<Item> findByKindAndColor(String kind, String color);

  List<Item> findByKindOrColor(String kind, String color);
}

/** Spring Security's login form, Spring Session and a repository of Spring Data, for test_tools.py. */
@SpringBootApplication
@RestController
public class Shop {
  private final Items items;

  Shop(Items items) {
    this.items = items;
  }

  @GetMapping("/")
  String greet(Principal user) {
    return "hello " + user.getName();
  }

  @GetMapping("/items")
  List<Object> useItems() {
    items.saveAll(List.of(new Item("1", "tea", "red"), new Item("2", "tea", "black"), new Item("3", "jam", "red")));
    items.save(new Item("1", "tea", "green"));
    var both = items.findByKindAndColor("tea", "green").stream().map(Item::id).toList();
    var either = items.findByKindOrColor("jam", "black").stream().map(Item::id).sorted().toList();
    items.deleteById("2");
    var left = items.count();
    items.deleteAll();
    return List.of(both, either, left, items.count());
  }

  public static void main(String[] args) {
    SpringApplication.run(Shop.class, args);
  }
}
