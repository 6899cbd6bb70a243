/** Computes before and after each of two moves; at first long enough to be compiled to vector instructions. */
public class Sums {
    static int round(int[] numbers) {
        int sum = 0;
        for (int i = 0; i < numbers.length; i++) numbers[i] = numbers[i] * 31 + 7;
        for (int number : numbers) sum += number;
        return sum;
    }

    public static void main(String[] words) throws Exception {
        for (int hop = 0; hop < 3; hop++) {
            if (hop > 0) {
                System.out.println("waits");
                System.in.read();
            }
            int[] numbers = new int[1001];
            long sum = 0;
            for (int n = 0; n < (hop == 0 ? 20000 : 500); n++) sum += round(numbers);
            System.out.println(sum);
        }
    }
}
